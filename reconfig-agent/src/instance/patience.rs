//! Tells an instance that hangs from one that waits for a processor.
//!
//! On a machine that is short of processors every instance answers late. Failing them all over would only add to the
//! load, so a deadline is extended while the process that owes the answer is ready to run, or another one that may
//! hold a lock which it needs.

use super::orphan;
use parking_lot::Mutex;
use quorate_tasks::Backoff;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A process that has not answered by then spins, or its machine is of no use.
const STARVED_LIMIT: Duration = Duration::from_secs(10);
const LOOK_INTERVAL: Duration = Duration::from_millis(40);
/// Paces the looks while each finds a lack of processors. A look reads a file for each of the instance's processes.
const LOOK_BACKOFF: Backoff = Backoff::new(LOOK_INTERVAL, Duration::from_millis(500));
/// Of the postmaster's children that were born after a login began, one of the first so many is its backend.
const CANDIDATES: usize = 3;

/// Whom a probe waits for.
pub struct Asked {
    postmaster: u32,
    backend: Mutex<AskedBackend>,
    /// The states of proc(5) in which one of the instance's processes counts as hung.
    hung_states: &'static [char],
}

enum AskedBackend {
    Known(u32),
    /// Not one of these.
    BornAfter(Vec<u32>),
}

impl Asked {
    pub fn new(postmaster: u32) -> Asked {
        Asked { postmaster, backend: Mutex::new(AskedBackend::Known(postmaster)), hung_states: &['T', 't'] }
    }

    /// For a probe of the disk.
    pub fn for_write(postmaster: u32) -> Asked {
        Asked { hung_states: &['T', 't', 'D'], ..Asked::new(postmaster) }
    }

    pub fn begin_login(&self) {
        *self.backend.lock() = AskedBackend::BornAfter(children(self.postmaster));
    }

    pub fn set_backend(&self, pid: Option<u32>) {
        *self.backend.lock() = AskedBackend::Known(pid.unwrap_or(self.postmaster));
    }

    /// `None` if the answer is late for another reason than a lack of processors.
    pub async fn answer<T>(&self, deadline: Duration, answer: impl Future<Output = T>) -> Option<T> {
        wait(deadline..STARVED_LIMIT, answer, || self.is_ready_to_run()).await
    }

    pub fn is_ready_to_run(&self) -> bool {
        if orphan::is_stopped(self.postmaster) {
            return false;
        }
        let is_ready = match &*self.backend.lock() {
            AskedBackend::Known(backend) => orphan::is_runnable(*backend),
            AskedBackend::BornAfter(older) => {
                let new = children(self.postmaster).into_iter().filter(|child| !older.contains(child));
                new.take(CANDIDATES).chain([self.postmaster]).any(orphan::is_runnable)
            }
        };
        let state = |pid| quorate_pg_files::process::stat_fields(pid)?.first()?.chars().next();
        is_ready
            || self.is_starved(&String::from_iter(children(self.postmaster).into_iter().filter_map(state)))
    }

    /// By the states of its processes. A backend with a low priority or a used-up quota can hold one of PostgreSQL's
    /// internal locks for seconds.
    fn is_starved(&self, states: &str) -> bool {
        states.contains('R') && !states.contains(self.hung_states)
    }
}

/// In the order of their births. Not every kernel has the list.
pub(super) fn children(pid: u32) -> Vec<u32> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    text.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// Gives up after two looks in a row at a process that is not ready to run: at one, its answer may be on the way.
async fn wait<T>(
    limits: Range<Duration>,
    answer: impl Future<Output = T>,
    mut is_ready_to_run: impl FnMut() -> bool,
) -> Option<T> {
    let (mut answer, began) = (std::pin::pin!(answer), Instant::now());
    let mut next_look = limits.start.saturating_sub(LOOK_INTERVAL);
    let mut ready_looks = 1;
    while let Some(left) = limits.end.checked_sub(began.elapsed()).filter(|left| !left.is_zero()) {
        if let Ok(answer) = timeout(next_look.min(left), &mut answer).await {
            return Some(answer);
        }
        ready_looks = match is_ready_to_run() {
            true => ready_looks + 1,
            false if ready_looks > 0 => 0,
            false => break,
        };
        next_look = LOOK_BACKOFF.delay_after(ready_looks);
    }
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::future::pending;
    use tokio::time::sleep;

    #[test]
    fn busy_backends_excuse_a_late_answer_unless_something_hangs() {
        let excused = |asked: Asked| ["SSR", "SSS", "SDRRR", "STRRR"].map(|states| asked.is_starved(states));
        assert_eq!(excused(Asked::new(1)), [true, false, true, false]);
        assert_eq!(excused(Asked::for_write(1)), [true, false, false, false]);
    }

    #[tokio::test]
    async fn only_a_process_that_is_ready_to_run_gets_more_time_and_not_for_ever() {
        let (short, mut looks) = (LOOK_INTERVAL, 0);
        let sleeps = || {
            looks += 1;
            false
        };
        assert_eq!(wait(short..Duration::MAX, pending::<()>(), sleeps).await, None);
        assert_eq!(looks, 2);
        assert_eq!(wait(short..Duration::MAX, sleep(5 * short), || true).await, Some(()));
        assert_eq!(wait(short..3 * short, pending::<()>(), || true).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn looks_become_rare_only_while_all_of_them_find_a_lack_of_processors() {
        for (is_always_starved, expected) in [(true, 20..25), (false, 200..250)] {
            let began = Instant::now();
            let mut looks = 0;
            let is_starved = || {
                looks += 1;
                is_always_starved || looks % 2 == 0
            };
            wait(Duration::from_secs(1)..STARVED_LIMIT, pending::<()>(), is_starved).await;
            assert!(expected.contains(&looks), "{looks}");
            assert_eq!(began.elapsed(), STARVED_LIMIT);
        }
    }

    #[test]
    fn a_child_that_computes_is_ready_to_run_and_one_that_sleeps_is_not() {
        for (work, is_ready) in [("while :; do :; done", true), ("exec sleep 60", false)] {
            let mut command = std::process::Command::new("sh");
            let mut child = command.args(["-c", work]).spawn().unwrap();
            let asked = Asked::new(std::process::id());
            asked.set_backend(Some(child.id()));
            let has_settled = (0..2_000).any(|_| {
                std::thread::sleep(Duration::from_millis(10));
                asked.is_ready_to_run() == is_ready
            });
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(has_settled, "{work}");
        }
    }
}
