//! Readiness for `/healthz`, so that a load balancer avoids nodes that could only make clients wait.
//!
//! A node is ready while it can confirm the partition map or reach a majority of nodes. The second condition
//! covers a map that is unavailable everywhere: failovers stop, but primaries still work, so the balancer
//! must not drop every node.
//!
//! A full or failing disk is only a warning: its replicas are replaced elsewhere or wait for space.

use crate::admin::AdminContext;
use quorate_model::{DiskContent, DiskReport, DiskState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

/// How often the map is confirmed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long one confirmation may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Must exceed the time that the map needs to elect a leader.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The map has not been read yet.
    Starting,
    Serving,
    /// No majority is reachable. Holds the time since the map was last confirmed.
    CutOff(Duration),
}

impl Readiness {
    /// Why the node is not ready. `map_fault` is the error of the local map store, if any.
    pub fn reason(self, map_fault: Option<&str>) -> Option<String> {
        match self {
            Readiness::Serving => None,
            Readiness::Starting => {
                let why = map_fault.unwrap_or("the partition map has not been read yet");
                Some(format!("starting: {why}"))
            }
            Readiness::CutOff(since) => Some(format!(
                "cut off: the majority of nodes has not confirmed the partition map for {} s; hint: look at SHOW RING here and on another node",
                since.as_secs()
            )),
        }
    }
}

/// Problems that need an operator but do not affect readiness.
pub fn warnings(disks: &[DiskReport], map_fault: Option<&str>) -> Vec<String> {
    let map = map_fault.map(|fault| {
        format!("this node's copy of the partition map does not work: {fault}; hint: it is opened again by itself, as soon as its disk can be written and a majority of intact voters answers")
    });
    let disks = disks.iter().filter_map(|disk| {
        let hint = match disk.state {
            DiskState::Healthy => return None,
            DiskState::NearlyFull => "make room there, or give it a larger disk",
            DiskState::Full if disk.keeps(DiskContent::Copies) => {
                "make room there: copies of databases on this node wait for it, and go on by themselves"
            }
            DiskState::Full => "make room there",
            DiskState::Failing(_) => "look at the machine's kernel log, and replace the disk if it is broken",
        };
        Some(format!("{disk}; hint: {hint}"))
    });
    disks.chain(map).collect()
}

/// `answering` and `nodes` both include this node.
fn decide_readiness(unconfirmed: Duration, answering: usize, nodes: usize) -> Readiness {
    if unconfirmed >= CUT_OFF_AFTER && 2 * answering <= nodes {
        return Readiness::CutOff(unconfirmed);
    }
    Readiness::Serving
}

/// Updates the readiness until `stop`. Call it just after the map was read.
pub async fn follow(
    context: Arc<dyn AdminContext>,
    readiness: watch::Sender<Readiness>,
    stop: CancellationToken,
) {
    let mut confirmed = Instant::now();
    readiness.send_replace(Readiness::Serving);
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        let asked = Instant::now();
        if matches!(timeout(CHECK_TIMEOUT, context.read_barrier()).await, Ok(Ok(()))) {
            confirmed = asked;
        }
        let unconfirmed = confirmed.elapsed();
        let nodes = context.map().nodes.len();
        let answering = if unconfirmed < CUT_OFF_AFTER { nodes } else { context.reachable_nodes().await };
        let now = decide_readiness(unconfirmed, answering, nodes);
        let former = readiness.send_replace(now);
        match (former, now) {
            (Readiness::Serving, Readiness::CutOff(_)) => {
                tracing::warn!("this node is cut off: /healthz reports it as unavailable");
            }
            (Readiness::CutOff(_), Readiness::Serving) => tracing::info!("this node is not cut off any more"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(unconfirmed: u64, answering: usize) -> Readiness {
        decide_readiness(Duration::from_secs(unconfirmed), answering, 4)
    }

    #[test]
    fn a_disk_is_warned_of_with_its_path_and_what_to_do() {
        let disk = |state| DiskReport {
            directory: "/data".to_owned(),
            keeps: vec![DiskContent::Copies],
            total_bytes: 300_000_000,
            free_bytes: 12_000_000,
            state,
        };
        let reported = warnings(&[disk(DiskState::Healthy), disk(DiskState::Full)], None);
        let [reported] = reported.as_slice() else { panic!("{reported:?}") };
        assert!(
            reported.starts_with("the disk of /data is full: 12 MB of 300 MB free; hint: make room"),
            "{reported}"
        );
        let reported = warnings(&[disk(DiskState::Healthy)], Some("no space left"));
        assert!(reported.len() == 1 && reported[0].contains("no space left"), "{reported:?}");
        assert!(Readiness::Starting.reason(Some("no space left")).unwrap().contains("no space left"));
    }

    #[test]
    fn a_confirmed_map_is_sufficient() {
        assert_eq!(of(4, 1), Readiness::Serving);
    }

    #[test]
    fn a_node_without_a_majority_is_cut_off() {
        assert_eq!(of(5, 2), Readiness::CutOff(Duration::from_secs(5)));
    }

    #[test]
    fn a_reachable_majority_is_sufficient() {
        assert_eq!(of(60, 3), Readiness::Serving);
    }
}
