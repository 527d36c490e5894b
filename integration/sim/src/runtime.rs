//! A node's runtime: tokio's current-thread runtime on the node's clock, advanced one step at a time.
//!
//! A step runs all ready tasks and due timers, and never waits. Dropping the runtime drops its tasks, like a
//! crash.

use futures::task::AtomicWaker;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use tokio::runtime::{Builder, Handle, Runtime};

/// Tokio fires timers when it parks. A step parks once for the timers that are due, and once for the work
/// that they trigger.
const PARKS: u32 = 2;

pub struct NodeRuntime {
    runtime: Runtime,
    idle: Arc<Idle>,
}

#[derive(Default)]
struct Idle {
    parks: AtomicU32,
    stepper: AtomicWaker,
}

impl NodeRuntime {
    /// The process's clock must already be set to the node's time.
    pub fn new() -> std::io::Result<NodeRuntime> {
        let idle = Arc::new(Idle::default());
        let hook = idle.clone();
        let runtime = Builder::new_current_thread()
            .enable_time()
            // The hook runs before timers fire. Waking the stepper here keeps the runtime from sleeping.
            .on_thread_park(move || {
                hook.parks.fetch_add(1, Ordering::Relaxed);
                hook.stepper.wake();
            })
            .build()?;
        Ok(NodeRuntime { runtime, idle })
    }

    pub fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    pub fn step(&self) {
        self.idle.parks.store(0, Ordering::Relaxed);
        self.runtime.block_on(poll_fn(|cx| {
            self.idle.stepper.register(cx.waker());
            if self.idle.parks.load(Ordering::Relaxed) >= PARKS { Poll::Ready(()) } else { Poll::Pending }
        }));
    }
}
