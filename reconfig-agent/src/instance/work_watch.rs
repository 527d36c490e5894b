//! Tells a slow PostgreSQL from a stuck one by the states of its processes.
//!
//! Starts, checkpoints and checks report no progress, and may write nothing. An idle process wakes now and then, so one
//! counts as working only if two samples in a row find it busy.

use super::error::InstanceError;
use super::patience::children;
use super::session::within;
use super::{Inner, Instance, no_links};
use quorate_pg_files::process::stat_fields;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// A process that spins looks like one that works, so a single step has this limit too.
const SPIN_LIMIT: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BusyState {
    Runnable,
    /// The process waits for the disk, and has gone to sleep so many times.
    OnDisk {
        sleeps: u64,
    },
}

type BusyProcesses = BTreeMap<u32, BusyState>;

impl Instance {
    /// Returns when one of PostgreSQL's processes is next seen to work.
    pub(crate) async fn until_working(&self) {
        self.inner.until_working().await;
    }
}

impl Inner {
    /// Runs `work`, and fails it once PostgreSQL has done nothing for `limit`.
    pub(super) async fn while_working<T>(
        &self,
        what: &'static str,
        limit: Duration,
        work: impl Future<Output = Result<T, InstanceError>>,
    ) -> Result<T, InstanceError> {
        let stalled = async {
            while timeout(limit, self.until_working()).await.is_ok() {
                self.note_progress();
                quorate_tasks::progress();
            }
        };
        tokio::select! {
            biased;
            result = within(what, SPIN_LIMIT, Box::pin(work)) => result,
            () = stalled => Err(InstanceError::Timeout { what, after: limit }),
        }
    }

    async fn until_working(&self) {
        let mut before = BusyProcesses::new();
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let data = self.paths.data.clone();
            let now = quorate_tasks::run_blocking(move || busy_processes(&data)).await.unwrap_or_default();
            if has_worked(&before, &now) {
                return;
            }
            before = now;
        }
    }
}

fn has_worked(before: &BusyProcesses, now: &BusyProcesses) -> bool {
    now.iter().any(|(pid, state)| {
        before.get(pid).is_some_and(|earlier| *state == BusyState::Runnable || state != earlier)
    })
}

fn busy_processes(data: &Path) -> Option<BusyProcesses> {
    let lock_file = no_links::read_text(&data.join("postmaster.pid")).unwrap_or_default();
    // A single-user backend writes its id as a negative number.
    let parent = lock_file.lines().next()?.parse::<i32>().ok()?.unsigned_abs();
    let mut processes = children(parent);
    if processes.is_empty() {
        processes = search_children(parent);
    }
    processes.push(parent);
    let sample = |pid: u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        Some((pid, busy_state(&status)?))
    };
    Some(processes.into_iter().filter_map(sample).collect())
}

/// For kernels that do not list a process's children.
fn search_children(parent: u32) -> Vec<u32> {
    let parent = parent.to_string();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    all.filter(|pid| stat_fields(*pid).is_some_and(|fields| fields.get(1) == Some(&parent))).collect()
}

fn busy_state(status: &str) -> Option<BusyState> {
    let field = |name: &'static str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    match field("State:")?.chars().next()? {
        'R' => Some(BusyState::Runnable),
        'D' => Some(BusyState::OnDisk { sleeps: field("voluntary_ctxt_switches:")?.parse().ok()? }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(state: char, sleeps: u64) -> BusyProcesses {
        let status = format!("Name:\tpostgres\nState:\t{state} (x)\nvoluntary_ctxt_switches:\t{sleeps}\n");
        BusyProcesses::from_iter(busy_state(&status).map(|state| (1, state)))
    }

    #[test]
    fn slow_processes_work_and_idle_or_hung_ones_do_not() {
        assert!(has_worked(&sample('R', 1), &sample('R', 1)), "computing or starved");
        assert!(has_worked(&sample('D', 1), &sample('D', 2)), "a slow disk");
        assert!(!has_worked(&sample('D', 1), &sample('D', 1)), "a hung disk");
        assert!(!has_worked(&sample('S', 1), &sample('R', 9)), "woken by a timer");
        assert!(!has_worked(&sample('T', 1), &sample('T', 1)), "stopped");
    }
}
