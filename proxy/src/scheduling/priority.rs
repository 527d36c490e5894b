//! Kernel scheduling of relay threads.
//!
//! - *Eager*, the default: a raised priority, so that a backend woken by the relay does not preempt it after
//!   every message.
//! - *Batch*: also `SCHED_BATCH` (sched(7)), so that the relay does not preempt backends. With 16 clients on
//!   two processors this added 5 % throughput on one host and 30 % on another. A long query can delay a batch
//!   thread by milliseconds, so [`ModeSelector`] chooses between the two under load.
//! - *Alone*, while busy polling: normal priority. The kernel usually puts a woken task on the waker's
//!   processor (`WF_SYNC`), where it would otherwise wait although the relay yields.

use super::mode_selector::ModeSelector;
use std::cell::RefCell;
use std::time::Instant;

/// Reduction of the nice value, which gives about three times the CPU share.
const AHEAD: i32 = 5;
/// Messages per second from which batch mode is tried.
const MANY: u64 = 5_000;
/// Messages per reading of the clock.
const COUNTED_AT_ONCE: u32 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ThreadMode {
    Alone,
    Eager,
    Batch,
}

struct Worker {
    now: ThreadMode,
    selector: ModeSelector,
    began: Instant,
    /// The thread's initial nice value.
    usual: i32,
    uncounted: u32,
}

thread_local! {
    /// None outside worker threads.
    static HERE: RefCell<Option<Worker>> = const { RefCell::new(None) };
}

/// Sets up the calling worker thread.
pub fn begin_worker() {
    let usual = rustix::process::getpriority_process(None).unwrap_or_default();
    let selector = ModeSelector::new(MANY);
    let worker = Worker { now: ThreadMode::Eager, selector, began: Instant::now(), usual, uncounted: 0 };
    worker.adopt(ThreadMode::Eager);
    HERE.set(Some(worker));
}

/// Counts a message. `alone`: the relay busy-polls for the next one.
#[inline]
pub fn served(alone: bool) {
    HERE.with_borrow_mut(|here| {
        let Some(worker) = here else { return };
        if !alone {
            worker.uncounted += 1;
            if worker.uncounted < COUNTED_AT_ONCE && worker.now != ThreadMode::Alone {
                return;
            }
        }
        worker.count(alone);
    });
}

impl Worker {
    fn count(&mut self, alone: bool) {
        let mode = match self.now {
            _ if alone => ThreadMode::Alone,
            ThreadMode::Alone => ThreadMode::Eager,
            _ => {
                self.uncounted = 0;
                let is_eager = self.selector.served(COUNTED_AT_ONCE, self.began.elapsed());
                if is_eager { ThreadMode::Eager } else { ThreadMode::Batch }
            }
        };
        if mode != self.now {
            self.adopt(mode);
            self.now = mode;
        }
    }

    #[cold]
    fn adopt(&self, mode: ThreadMode) {
        let nice = if mode == ThreadMode::Alone { self.usual } else { self.usual - AHEAD };
        // Affects only this thread (setpriority(2)). Needs root, CAP_SYS_NICE or systemd's LimitNICE.
        if let Err(error) = rustix::process::setpriority_process(None, nice) {
            tracing::debug!(%error, "a worker of the proxy keeps its priority");
        }
        let policy = if mode == ThreadMode::Batch { libc::SCHED_BATCH } else { libc::SCHED_OTHER };
        let parameter = libc::sched_param { sched_priority: 0 };
        // SAFETY: the kernel reads one `sched_param`, which outlives the call. A raw system call, because
        // musl's wrapper is not per thread.
        let outcome = unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const parameter) };
        if outcome != 0 {
            tracing::debug!(error = %std::io::Error::last_os_error(), "a worker of the proxy keeps its policy");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;

    #[test]
    fn priority_and_policy_follow_the_mode() {
        std::thread::spawn(|| {
            let nice = || rustix::process::getpriority_process(None).unwrap();
            // SAFETY: it takes and returns numbers.
            let policy = || unsafe { libc::syscall(libc::SYS_sched_getscheduler, 0) } as libc::c_int;
            let usual = nice();
            served(false);
            assert_eq!((nice(), policy()), (usual, libc::SCHED_OTHER), "it is no worker");
            begin_worker();
            // An unprivileged user cannot raise the priority.
            let may = nice() < usual;
            assert_eq!(nice(), if may { usual - AHEAD } else { usual });
            let began = Instant::now();
            while policy() != libc::SCHED_BATCH {
                assert!(began.elapsed() < Duration::from_secs(20), "it served enough");
                (0..1000).for_each(|_| served(false));
            }
            assert_eq!(nice() < usual, may);
            served(true);
            assert_eq!((nice(), policy()), (usual, libc::SCHED_OTHER));
            served(false);
            assert_eq!((nice() < usual, policy()), (may, libc::SCHED_OTHER));
        })
        .join()
        .unwrap();
    }
}
