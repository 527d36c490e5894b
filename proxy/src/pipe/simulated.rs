//! In-memory replacements for sockets. A simulation is its own process, so it registers its instances
//! globally.

use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncRead, AsyncWrite};

/// A stream of bytes in memory.
pub trait MemoryStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    /// Whether neither data nor EOF is readable.
    fn is_silent(&self) -> bool;
    /// Whether the reader at the other end is gone.
    fn is_reset(&self) -> bool;
    /// Whether it leads to another node.
    fn is_remote(&self) -> bool;
}

/// Returns whether a postmaster is alive.
pub type LivenessProbe = Arc<dyn Fn() -> bool + Send + Sync>;

/// Finds simulated instances by the paths of their sockets.
pub trait MemoryInstances: Send + Sync {
    fn connect(&self, socket: &Path) -> io::Result<(Box<dyn MemoryStream>, LivenessProbe)>;
}

static INSTANCES: OnceLock<Box<dyn MemoryInstances>> = OnceLock::new();

/// Registers the instances of this process. Later calls are ignored.
pub fn simulate(instances: Box<dyn MemoryInstances>) {
    let _ = INSTANCES.set(instances);
}

pub(crate) fn instances() -> Option<&'static dyn MemoryInstances> {
    INSTANCES.get().map(AsRef::as_ref)
}

/// Runs `work` on a blocking thread, or inline in a simulation to stay deterministic. None: the runtime is
/// shutting down.
pub(crate) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    match instances() {
        Some(_) => Some(work()),
        None => quorate_tasks::spawn_blocking(work).await.ok(),
    }
}
