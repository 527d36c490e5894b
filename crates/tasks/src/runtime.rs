//! The settings that the daemon's runtimes share.

use std::time::Duration;
use tokio::runtime::Builder;

/// Tokio gives blocking work to its idle threads in turn. With its default of 10 s, a few calls a second keep all threads
/// of the largest burst alive, and each holds over 1 MB of the allocator's memory.
const IDLE_THREAD_LIFETIME: Duration = Duration::from_millis(250);

/// A runtime with worker threads, I/O and timers.
pub fn runtime_builder(thread_name: &str) -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.thread_name(thread_name).thread_keep_alive(IDLE_THREAD_LIFETIME).enable_all();
    builder
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::sync::{Arc, Barrier};
    use std::time::Instant;

    #[test]
    fn the_threads_of_a_burst_end_although_work_keeps_coming() {
        const BURST: usize = 32;
        static ENDED: AtomicUsize = AtomicUsize::new(0);
        let count_end = || _ = ENDED.fetch_add(1, SeqCst);
        let runtime = runtime_builder("burst").worker_threads(1).on_thread_stop(count_end).build().unwrap();
        let all_run = Arc::new(Barrier::new(BURST + 1));
        for all_run in vec![all_run.clone(); BURST] {
            runtime.spawn_blocking(move || all_run.wait());
        }
        all_run.wait();
        let began = Instant::now();
        while ENDED.load(SeqCst) < BURST / 2 {
            assert!(began.elapsed() < Duration::from_secs(30), "only {ENDED:?} threads have ended");
            runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}
