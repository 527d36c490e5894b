//! Ends a daemon with a stuck runtime thread. Its other threads would keep its heartbeats and its primaries.
//!
//! A thread is stuck while it neither sleeps for lack of work nor finishes a task. The time in which it waits for a
//! processor or a disk does not count: a restart would not help there.

use parking_lot::Mutex;
use quorate_reconfig_agent::coordinator::failpoint;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// EX_SOFTWARE of sysexits.
pub const STUCK_STATUS: u8 = 70;
const TICK: Duration = Duration::from_millis(500);
/// For threads that clients wait for, before the cluster's patience is added.
const STUCK_LIMIT: Duration = Duration::from_secs(5);
/// For those that compress and encrypt.
const BACKGROUND_LIMIT: Duration = Duration::from_secs(60);
/// The health check fails for this long before the daemon ends.
const GRACE: Duration = Duration::from_secs(1);
/// The unit of processor time in `/proc`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Watchdog {
    patience: Duration,
    runtimes: Mutex<Vec<WatchedRuntime>>,
    finding: OnceLock<String>,
}

struct WatchedRuntime {
    /// Of its threads.
    name: String,
    handle: Handle,
    limit: Duration,
    workers: Vec<WorkerWatch>,
    /// As of the last tick, if a worker stood still then.
    waiting: WaitingThreads,
}

/// The threads that are runnable or wait for a disk, by id, with the processor time that they have had.
type WaitingThreads = BTreeMap<u32, Duration>;

#[derive(Clone, Default)]
struct WorkerWatch {
    /// How often it has fallen asleep or woken, and for how long it has worked.
    progress: (u64, Duration),
    stuck_for: Duration,
}

impl Watchdog {
    /// It ends at `stop`, as the runtimes do.
    pub fn start(patience: Duration, stop: CancellationToken) -> std::io::Result<Arc<Watchdog>> {
        let watchdog = Arc::new(Watchdog { patience, ..Watchdog::default() });
        let own = watchdog.clone();
        std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
            while !stop.is_cancelled() {
                let finding = own.runtimes.lock().iter_mut().find_map(WatchedRuntime::look);
                if let Some(finding) = finding {
                    own.end_daemon(finding);
                }
                std::thread::sleep(TICK);
            }
        })?;
        Ok(watchdog)
    }

    pub fn watch(&self, name: &str, handle: Handle) {
        self.add(name, handle, STUCK_LIMIT);
    }

    pub fn watch_background(&self, name: &str, handle: Handle) {
        self.add(name, handle, BACKGROUND_LIMIT);
    }

    /// Why the daemon is about to end, if it is.
    pub fn finding(&self) -> Option<String> {
        self.finding.get().cloned()
    }

    fn add(&self, name: &str, handle: Handle, limit: Duration) {
        let (name, limit) = (name.to_owned(), limit + self.patience);
        let workers = vec![WorkerWatch::default(); handle.metrics().num_workers()];
        self.runtimes.lock().push(WatchedRuntime {
            name,
            handle,
            limit,
            workers,
            waiting: WaitingThreads::new(),
        });
    }

    fn end_daemon(&self, finding: String) -> ! {
        self.finding.get_or_init(|| finding.clone());
        // The stuck thread may hold the log's lock.
        let _ = std::thread::Builder::new().spawn(move || tracing::error!("{finding}"));
        std::thread::sleep(GRACE);
        std::process::exit(STUCK_STATUS.into())
    }
}

impl WatchedRuntime {
    fn look(&mut self) -> Option<String> {
        if failpoint::fires(&format!("hang::{}", self.name)) {
            self.handle.spawn(async { std::thread::sleep(Duration::MAX) });
        }
        let (metrics, mut stands_still) = (self.handle.metrics(), false);
        for (number, worker) in self.workers.iter_mut().enumerate() {
            let progress =
                (metrics.worker_park_unpark_count(number), metrics.worker_total_busy_duration(number));
            let is_still = progress == worker.progress && progress.0.is_multiple_of(2);
            *worker = WorkerWatch {
                progress,
                stuck_for: if is_still { worker.stuck_for + TICK } else { Duration::ZERO },
            };
            stands_still |= is_still;
        }
        let waiting = if stands_still { waiting_threads(&self.name) } else { WaitingThreads::new() };
        let starved = starved_for(&std::mem::replace(&mut self.waiting, waiting), &self.waiting);
        self.workers
            .iter_mut()
            .for_each(|worker| worker.stuck_for = worker.stuck_for.saturating_sub(starved));
        self.workers.iter().any(|worker| worker.stuck_for >= self.limit).then(|| {
            format!("stuck: a thread \"{}\" has finished no task for {} s, so this daemon restarts; hint: that is a fault of Quorate; please report it", self.name, self.limit.as_secs())
        })
    }
}

/// The longest part of a tick in which one thread wanted to run and did not.
fn starved_for(before: &WaitingThreads, now: &WaitingThreads) -> Duration {
    let starved =
        |(id, used): (&u32, &Duration)| Some(TICK.saturating_sub(used.saturating_sub(*before.get(id)?)));
    now.iter().filter_map(starved).max().unwrap_or_default()
}

fn waiting_threads(name: &str) -> WaitingThreads {
    let read = |task: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(task.path().join("stat")).ok()?;
        let (id, rest) = stat.split_once(&format!(" ({name}) "))?;
        let ticks: u32 =
            rest.split(' ').skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>()
                as u32;
        rest.starts_with(['R', 'D']).then_some((id.parse().ok()?, CLOCK_TICK * ticks))
    };
    std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn only_the_time_that_a_thread_was_denied_is_excused() {
        let at = |ms| WaitingThreads::from([(7, Duration::from_millis(ms))]);
        assert_eq!(starved_for(&at(100), &at(600)), Duration::ZERO, "it spins");
        assert_eq!(starved_for(&at(100), &at(150)), Duration::from_millis(450));
        assert_eq!(starved_for(&WaitingThreads::new(), &at(100)), Duration::ZERO, "it has just woken");
    }

    #[test]
    fn one_blocked_worker_of_two_is_found_and_an_idle_one_is_not() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .thread_name("watched")
            .build()
            .unwrap();
        let watchdog = Watchdog::default();
        watchdog.add("watched", runtime.handle().clone(), 20 * TICK);
        let look = || {
            std::thread::sleep(Duration::from_millis(5));
            watchdog.runtimes.lock()[0].look()
        };
        assert_eq!((0..60).find_map(|_| look()), None);
        let (release, released) = mpsc::channel::<()>();
        runtime.spawn(async move { released.recv() });
        assert!((0..10_000).find_map(|_| look()).is_some_and(|finding| finding.contains("\"watched\"")));
        drop(release);
    }
}
