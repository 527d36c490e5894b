//! A separate runtime for streams between nodes: WAL, acknowledgements and forwarded sessions.
//!
//! They are on the commit path, so no RPC or blocking work runs here. With one thread it also saves wake-ups:
//! Tokio's workers wake each other on each message to look for work.

use std::io;
use tokio::runtime::{Handle, Runtime};

pub const THREADS: &str = "streams";

pub struct StreamRuntime(Option<Runtime>);

impl StreamRuntime {
    pub fn start(threads: usize) -> io::Result<StreamRuntime> {
        let runtime = quorate_tasks::runtime_builder(THREADS).worker_threads(threads.max(1)).build()?;
        Ok(StreamRuntime(Some(runtime)))
    }

    pub fn handle(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }
}

impl Drop for StreamRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // Dropping a runtime blocks, which is not allowed inside a task.
            runtime.shutdown_background();
        }
    }
}
