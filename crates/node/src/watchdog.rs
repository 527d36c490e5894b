//! Ends a daemon that has a stuck runtime thread or has lost a critical task. The rest of it would keep its heartbeats,
//! its primaries and its leadership. There is no handover, which might need the broken part.
//!
//! A thread is stuck while it neither sleeps for lack of work nor finishes a task. The time in which it waits for a
//! processor or a disk does not count: a restart would not help there.

use crate::exit_record::ExitRecord;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_reconfig_agent::coordinator::failpoint;
use std::collections::BTreeMap;
use std::path::PathBuf;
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
    data_dir: OnceLock<PathBuf>,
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
                    own.end_daemon(format!("stuck: {finding}"), finding);
                }
                if let Some(reason) = quorate_tasks::critical_end().now_or_never()
                    && !stop.is_cancelled()
                {
                    own.end_daemon("failed: a critical task has ended".to_owned(), reason);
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

    /// Names the directory in which the next daemon finds why this one ended.
    pub fn record_exit_in(&self, data_dir: PathBuf) {
        self.data_dir.get_or_init(|| data_dir);
    }

    /// Why the node must get no clients: the daemon is about to end, or a critical task is stuck.
    pub fn fault(&self) -> Option<String> {
        self.finding().or_else(|| {
            let task = quorate_tasks::stuck_critical_task()?;
            Some(format!("stuck: the critical task {task} makes no progress; hint: see SHOW TASKS"))
        })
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

    /// `summary` is for the health check, which needs no login and so must not show a panic's message.
    fn end_daemon(&self, summary: String, reason: String) -> ! {
        let finding =
            format!("{summary}, so this daemon restarts; hint: that is a fault of Quorate; please report it");
        self.finding.get_or_init(|| finding.clone());
        // A stuck thread may hold the log's lock, and the disk may hang. Neither may delay the exit.
        if let Some(data_dir) = self.data_dir.get().cloned() {
            let record = ExitRecord { unix_ms: quorate_clock::unix_ms(), reason: reason.clone() };
            let _ = std::thread::Builder::new().spawn(move || record.store(&data_dir));
        }
        let _ = std::thread::Builder::new().spawn(move || tracing::error!(reason, "{finding}"));
        std::thread::sleep(GRACE);
        std::process::exit(STUCK_STATUS.into())
    }
}

impl WatchedRuntime {
    fn look(&mut self) -> Option<String> {
        if failpoint::fires(&format!("hang::{}", self.name)) {
            quorate_tasks::spawn_once_on("node.hang_thread", &self.handle, async {
                std::thread::sleep(Duration::MAX)
            });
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
            format!("a thread \"{}\" has finished no task for {} s", self.name, self.limit.as_secs())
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
