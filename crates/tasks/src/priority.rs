//! The priority of the daemon's threads. On Linux each thread has a nice value of its own, which children inherit.

use rustix::process::{getpid, getpriority_process, setpriority_process};

/// The nice value that the daemon was started with, which its main thread keeps.
pub fn usual_nice() -> i32 {
    getpriority_process(Some(getpid())).unwrap_or_default()
}

/// Lowers the calling thread's nice value to `steps` below the usual one, or as far as `RLIMIT_NICE` permits.
pub fn raise_thread_priority(steps: i32) {
    let usual = usual_nice();
    let _ = (usual - steps..=usual).find(|nice| setpriority_process(None, *nice).is_ok());
}
