//! Tokio does not say which socket woke a task. Each socket has its own waker, so the relay reads only from
//! sockets that signalled.

use crate::session_handle::Slot;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Records the wake-up and passes it to the session.
struct Caller {
    called: AtomicBool,
    slot: Arc<Slot>,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.called.store(true, Ordering::Release);
        self.slot.wake();
    }
}

/// The waker of one socket. The polling task must be registered with the [`SessionHandle`].
pub struct SocketWaker {
    caller: Arc<Caller>,
    waker: Waker,
}

impl SocketWaker {
    pub fn new(slot: &Arc<Slot>) -> SocketWaker {
        let caller = Arc::new(Caller { called: AtomicBool::new(false), slot: Arc::clone(slot) });
        SocketWaker { waker: Arc::clone(&caller).into(), caller }
    }

    #[inline]
    pub fn was_called(&self) -> bool {
        self.caller.called.load(Ordering::Acquire)
    }

    #[inline]
    pub fn listen<T>(&self, ask: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        // Cleared before polling, so that a concurrent wake-up is not lost.
        self.caller.called.store(false, Ordering::Relaxed);
        ask(&mut Context::from_waker(&self.waker))
    }
}

impl std::fmt::Debug for SocketWaker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SocketWaker({})", self.was_called())
    }
}
