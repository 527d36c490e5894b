//! Tracks disks and down nodes. A node is down if the coordinator cannot reach it after the ring has suspected it
//! or its reports have stopped.

use super::inbox::CoordinatorEvent;
use crate::decide::{NodeDown, Timers};
use crate::protocol::{PingNode, ask_disks, ask_reports_of, retain_own};
use quorate_model::disk::replica_disk;
use quorate_model::{DiskReport, NodeId, NodeVerdicts, PartitionMap};
use quorate_tasks::spawn_once;
use quorate_transport::{PeerNetwork, Service, TypedCalls, pad_probe};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// A suspect that answers a call in this time is not down.
const CHECK_DEADLINE: Duration = Duration::from_millis(120);
/// A call gets this much longer while most nodes are slow. A daemon that has ended still refuses it at once.
const OVERLOAD_DELAY: Duration = Duration::from_secs(3);
/// For a new leader that calls all nodes of a large cluster at once, most of them for the first time.
const ROLL_CALL_DEADLINE: Duration = Duration::from_secs(2);
/// Up to this size every node checks suspects, so that a new leader knows who is down.
const SMALL_CLUSTER: usize = 12;
/// The interval at which disk states are polled for placement.
const DISKS_EVERY: Duration = Duration::from_secs(5);
const DISKS_DEADLINE: Duration = Duration::from_secs(1);
const REPORTS_DEADLINE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct NodeMonitor {
    pub down: BTreeMap<NodeId, NodeDown>,
    pub verdicts: Arc<NodeVerdicts>,
    pub disks: BTreeMap<NodeId, DiskReport>,
    checking: BTreeSet<NodeId>,
    /// Of a large cluster, while this node does not lead: the suspects that it would check.
    unchecked: Option<BTreeMap<NodeId, (NodeId, u64)>>,
    /// For how many milliseconds the leader has had no report from each node.
    unreported_ms: BTreeMap<NodeId, u64>,
    overdue_ms: u64,
    disks_asked: Option<Instant>,
    suspect_after: Duration,
    check_deadline: Duration,
}

impl NodeMonitor {
    pub fn new(timers: &Timers) -> NodeMonitor {
        NodeMonitor {
            suspect_after: Duration::from_millis(timers.suspect_after),
            check_deadline: CHECK_DEADLINE + Duration::from_millis(timers.patience() / 4),
            overdue_ms: timers.report_overdue(),
            ..NodeMonitor::default()
        }
    }

    /// A follower of a large cluster calls nobody: a thousand calls would keep a suspect from answering the leader's.
    pub fn follow(&mut self, cluster_size: usize) {
        if cluster_size > SMALL_CLUSTER && self.unchecked.is_none() {
            let down = std::mem::take(&mut self.down).into_iter();
            self.unchecked =
                Some(down.map(|(node, down)| (node, (down.reported_by, down.silent_ms))).collect());
        }
    }

    /// A new leader does not know which nodes are down, so it pings all of them. Each gets as long as the ring gives it.
    pub fn lead(&mut self, me: NodeId, peers: &Arc<dyn PeerNetwork>, inbox: &mpsc::Sender<CoordinatorEvent>) {
        self.unreported_ms.clear();
        for (node, (reporter, silent_ms)) in self.unchecked.take().unwrap_or_default() {
            self.check(node, reporter, silent_ms, peers, inbox);
        }
        let nodes = peers.nodes();
        let connecting = if nodes.len() > SMALL_CLUSTER { ROLL_CALL_DEADLINE } else { self.check_deadline };
        for node in nodes.into_iter().filter(|node| *node != me) {
            ping(node, (me, None), self.suspect_after + connecting + self.overload_delay(), peers, inbox);
        }
    }

    fn overload_delay(&self) -> Duration {
        if self.verdicts.is_overloaded { OVERLOAD_DELAY } else { Duration::ZERO }
    }

    /// Pings a suspect, unless a ping is in flight.
    pub fn check(
        &mut self,
        node: NodeId,
        reporter: NodeId,
        silent_ms: u64,
        peers: &Arc<dyn PeerNetwork>,
        inbox: &mpsc::Sender<CoordinatorEvent>,
    ) {
        let deadline = self.check_deadline + self.overload_delay();
        match &mut self.unchecked {
            Some(suspects) => _ = suspects.insert(node, (reporter, silent_ms)),
            None if self.checking.insert(node) => {
                ping(node, (reporter, Some(silent_ms)), deadline, peers, inbox);
            }
            None => {}
        }
    }

    /// Pings the nodes whose reports have stopped; the leader calls it once an `interval`. The ring alone would miss a
    /// node that still answered when it was suspected, as during a slow shutdown, and one that only sends heartbeats.
    pub fn check_unreported(
        &mut self,
        map: &Arc<PartitionMap>,
        interval: Duration,
        peers: &Arc<dyn PeerNetwork>,
        inbox: &mpsc::Sender<CoordinatorEvent>,
    ) {
        let me = peers.me();
        let others = map.nodes.keys().filter(|node| **node != me && !map.roster.removed.contains(*node));
        for (node, silent_ms) in self.overdue(others.copied(), interval) {
            self.check(node, me, silent_ms, peers, inbox);
            // An earlier fetch would hide the missing reports for which its primaries are failed over.
            if silent_ms >= 2 * self.overdue_ms && !self.down.contains_key(&node) {
                spawn_once(
                    "coordinator.fetch_reports",
                    fetch_reports(node, map.clone(), peers.clone(), inbox.clone()),
                );
            }
        }
    }

    /// Adds `interval` to the time since each node's last report, and returns the nodes whose reports are overdue, with
    /// that time. It counts calls instead of reading a clock, so that a pause of this node is not blamed on the others.
    fn overdue(&mut self, nodes: impl Iterator<Item = NodeId>, interval: Duration) -> Vec<(NodeId, u64)> {
        let so_far = |node| self.unreported_ms.get(&node).map_or(0, |ms| ms + interval.as_millis() as u64);
        self.unreported_ms = nodes.map(|node| (node, so_far(node))).collect();
        let all = self.unreported_ms.iter().map(|(node, ms)| (*node, *ms));
        all.filter(|(_, ms)| *ms >= self.overdue_ms).collect()
    }

    /// The ring has heard a suspect again.
    pub fn recall(
        &mut self,
        node: NodeId,
        me: NodeId,
        peers: &Arc<dyn PeerNetwork>,
        inbox: &mpsc::Sender<CoordinatorEvent>,
    ) {
        match &mut self.unchecked {
            Some(suspects) => _ = suspects.remove(&node),
            None => self.check(node, me, 0, peers, inbox),
        }
    }

    pub fn checked(&mut self, node: NodeId, reporter: NodeId, silent_ms: u64, answered: bool, now_ms: u64) {
        self.checking.remove(&node);
        if answered {
            if self.down.remove(&node).is_some() {
                tracing::info!(%node, "the node answers again");
            }
            return;
        }
        if let Some(suspects) = &mut self.unchecked {
            suspects.insert(node, (reporter, silent_ms));
            return;
        }
        self.down.entry(node).or_insert_with(|| {
            tracing::warn!(%node, %reporter, silent_ms, "the node is down");
            NodeDown { since_ms: now_ms, reported_by: reporter, silent_ms }
        });
    }

    /// Polls the disks of all nodes, if that is due.
    pub fn ask_disks(&mut self, peers: &Arc<dyn PeerNetwork>, inbox: &mpsc::Sender<CoordinatorEvent>) {
        if self.disks_asked.is_some_and(|asked| asked.elapsed() < DISKS_EVERY) {
            return;
        }
        self.disks_asked = Some(Instant::now());
        let (peers, inbox) = (peers.clone(), inbox.clone());
        spawn_once("coordinator.ask_disks", async move {
            let reports = ask_disks(peers.as_ref(), DISKS_DEADLINE).await;
            let disks =
                reports.into_iter().filter_map(|(node, disks)| Some((node, replica_disk(&disks)?.clone())));
            // Fails only if the actor has stopped.
            let _ = inbox.send(CoordinatorEvent::Disks(disks.collect())).await;
        });
    }

    /// Counts a node that is down as down only from now on.
    pub fn restart_timer(&mut self, node: NodeId, now_ms: u64) {
        self.down.entry(node).and_modify(|down| down.since_ms = now_ms);
    }

    /// The node has sent a report. One that fails its verdict must also answer a call.
    pub fn mark_up(&mut self, node: NodeId) {
        self.unreported_ms.remove(&node);
        if self.verdicts.fault(node).is_none() && self.down.remove(&node).is_some() {
            tracing::info!(%node, "the node is back");
        }
    }
}

/// For a node that answers calls but cannot make any, whose replicas would otherwise fail unnoticed.
async fn fetch_reports(
    node: NodeId,
    map: Arc<PartitionMap>,
    peers: Arc<dyn PeerNetwork>,
    inbox: mpsc::Sender<CoordinatorEvent>,
) {
    for (from, mut reports) in ask_reports_of(peers.as_ref(), vec![node], REPORTS_DEADLINE).await {
        retain_own(&mut reports, from, &map);
        // Fails only if the actor has stopped.
        let _ = inbox.send(CoordinatorEvent::Reports { from, reports, are_all: true }).await;
    }
}

/// Without the ring's `silent_ms`, the node's silence is that of this ping.
fn ping(
    node: NodeId,
    (reporter, silent_ms): (NodeId, Option<u64>),
    deadline: Duration,
    peers: &Arc<dyn PeerNetwork>,
    inbox: &mpsc::Sender<CoordinatorEvent>,
) {
    let (peers, inbox, began) = (peers.clone(), inbox.clone(), Instant::now());
    spawn_once("coordinator.ping", async move {
        let shared = async { peers.ask(node, PingNode, deadline).await.is_ok() };
        // Nobody suspects the node in a roll call, and a firewall may only have forgotten the shared connection.
        let anew = async {
            silent_ms.is_none()
                && peers.call_anew(node, Service::Probe, pad_probe(&[]), deadline).await.is_ok()
        };
        let answered = either_answers(shared, anew, deadline / 2).await;
        let silent_ms = silent_ms.unwrap_or(began.elapsed().as_millis() as u64);
        // Fails only if the actor has stopped.
        let _ = inbox.send(CoordinatorEvent::Checked { node, reporter, silent_ms, answered }).await;
    });
}

/// Begins `second` if `first` is still silent after `delay`. A failure of `first` is final.
async fn either_answers(
    first: impl Future<Output = bool>,
    second: impl Future<Output = bool>,
    delay: Duration,
) -> bool {
    let delayed = async {
        tokio::time::sleep(delay).await;
        second.await
    };
    tokio::select! {
        biased;
        answered = first => answered,
        true = delayed => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::{LinkFault, NodeFault};

    #[tokio::test]
    async fn a_new_connection_answers_only_for_a_silent_one() {
        use std::future::{pending, ready};
        assert!(either_answers(pending(), ready(true), Duration::ZERO).await);
        assert!(!either_answers(ready(false), ready(true), Duration::ZERO).await);
    }

    #[test]
    fn a_report_does_not_bring_a_faulty_node_back() {
        let node = NodeId(2);
        let mut monitor = NodeMonitor::new(&Timers::default());
        Arc::make_mut(&mut monitor.verdicts).faults.insert(node, NodeFault::Inbound(LinkFault::NoAnswer));
        monitor.checked(node, NodeId(1), 300, false, 1);
        monitor.mark_up(node);
        assert!(monitor.down.contains_key(&node));
        monitor.checked(node, NodeId(1), 300, true, 2);
        assert!(monitor.down.is_empty());
    }

    #[test]
    fn a_node_is_overdue_until_it_reports_again() {
        let (silent, reporting) = (NodeId(2), NodeId(3));
        let second = |monitor: &mut NodeMonitor| {
            monitor.mark_up(reporting);
            monitor.overdue([silent, reporting].into_iter(), Duration::from_secs(1))
        };
        for (suspect_after, limit_ms) in [(300, 4_000), (2_300, 8_000)] {
            let mut monitor = NodeMonitor::new(&Timers::following(suspect_after));
            for _ in 0..limit_ms / 1_000 {
                assert_eq!(second(&mut monitor), []);
            }
            assert_eq!(second(&mut monitor), [(silent, limit_ms)]);
            monitor.checked(silent, NodeId(1), limit_ms, true, limit_ms);
            assert_eq!(second(&mut monitor), [(silent, limit_ms + 1_000)], "a ping's answer is no report");
            monitor.mark_up(silent);
            assert_eq!(second(&mut monitor), []);
        }
    }
}
