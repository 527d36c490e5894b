//! Membership and dissemination of reports by SWIM (the `foca` crate), over the ring's socket.
//!
//! Heartbeats detect failures; gossip does not. It makes members known beyond their neighbours and carries
//! reports around broken links. Pure: the caller supplies packets and the time. A large ring does without
//! it, because its work grows with the members.

use crate::lanes::SMALL_RING;
use crate::packet::MAX_GOSSIP;
use crate::suspicion::SuspicionReport;
use bytes::Bytes;
use foca::{
    AccumulatingRuntime, BroadcastHandler, Config, Foca, Identity, Invalidates, OwnedNotification,
    PeriodicParams, PostcardCodec, Timer,
};
use parking_lot::Mutex;
use quorate_clock::{BootTime, nanos};
use quorate_model::NodeId;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How often nodes that are not members are asked to join.
pub const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);
/// How long a member that is down is remembered: just long enough to inform all nodes.
const REMEMBER_DOWN: Duration = Duration::from_secs(30);
/// Capacity of the report queue. Further reports are dropped until their reporters repeat them.
const INBOX: usize = 1_024;
/// Limit of pending timers; foca needs a few per member.
const MAX_TIMERS: usize = 4_096;

/// One run of a node's process. A later run replaces an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingIdentity {
    node: NodeId,
    incarnation: u64,
    /// How often it has rejoined under a new identity.
    renewals: u8,
}

impl Identity for RingIdentity {
    type Addr = NodeId;

    /// The step doubles at first, so a node whose wall clock was set back overtakes its former incarnation within a
    /// few dozen renewals. It then stays small, because foca stops for good when an incarnation cannot grow.
    fn renew(&self) -> Option<Self> {
        let step = if self.renewals < 32 { 1_u64 << (30 + self.renewals) } else { 1 };
        Some(RingIdentity {
            node: self.node,
            incarnation: self.incarnation.saturating_add(step),
            renewals: self.renewals.saturating_add(1),
        })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.incarnation > adversary.incarnation
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum GossipOutput {
    Send {
        to: NodeId,
        bytes: Bytes,
    },
    /// A report received for the first time.
    Verdict(SuspicionReport),
}

pub struct Gossip {
    foca: Foca<RingIdentity, PostcardCodec, StdRng, Handler>,
    runtime: AccumulatingRuntime<RingIdentity>,
    timers: BTreeMap<(BootTime, u64), Timer<RingIdentity>>,
    timer_count: u64,
    verdicts: mpsc::Receiver<SuspicionReport>,
    /// Shared with the handler, which foca owns.
    nodes: Arc<Mutex<BTreeSet<NodeId>>>,
    members: BTreeSet<NodeId>,
    next_announce: BootTime,
}

impl Gossip {
    pub fn new(now: BootTime, node: NodeId, nodes: &BTreeSet<NodeId>, incarnation: u64, seed: u64) -> Self {
        let (verdict_tx, verdicts) = mpsc::sync_channel(INBOX);
        // A node that starts in a large ring usually learns within this time that it needs no gossip.
        let delay = if nodes.len() > SMALL_RING { nanos(ANNOUNCE_EVERY) } else { 0 };
        let nodes = Arc::new(Mutex::new(nodes.clone()));
        let handler = Handler { nodes: nodes.clone(), newest: BTreeMap::new(), verdicts: verdict_tx };
        let me = RingIdentity { node, incarnation, renewals: 0 };
        let rng = StdRng::seed_from_u64(seed);
        Gossip {
            foca: Foca::with_custom_broadcast(me, config(), rng, PostcardCodec, handler),
            runtime: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            timer_count: 0,
            verdicts,
            nodes,
            members: BTreeSet::new(),
            next_announce: now.saturating_add(delay),
        }
    }

    /// Replaces the ring's nodes. foca forgets former ones by itself, since they no longer answer.
    pub fn set_nodes(&mut self, nodes: BTreeSet<NodeId>) {
        *self.nodes.lock() = nodes;
    }

    /// Processes another node's gossip packet.
    pub fn receive(&mut self, now: BootTime, bytes: &[u8], out: &mut Vec<GossipOutput>) {
        let result = self.foca.handle_data(bytes, &mut self.runtime);
        self.collect_outputs(now, result, out);
    }

    /// Broadcasts a report of this node.
    pub fn publish(&mut self, now: BootTime, verdict: &SuspicionReport, out: &mut Vec<GossipOutput>) {
        let Ok(bytes) = postcard::to_vec(verdict) else { return };
        let result = self.foca.add_broadcast(&bytes).and_then(|_| self.foca.gossip(&mut self.runtime));
        // The handler queues this node's own report too; discard it.
        while self.verdicts.try_recv().is_ok() {}
        self.collect_outputs(now, result, out);
    }

    /// Runs the announcements and timers that are due.
    pub fn tick(&mut self, now: BootTime, out: &mut Vec<GossipOutput>) {
        if self.next_announce <= now {
            self.next_announce = now.saturating_add(nanos(ANNOUNCE_EVERY));
            let mut absent = &*self.nodes.lock() - &self.members;
            absent.remove(&self.foca.identity().node);
            for node in absent {
                let unknown_run = RingIdentity { node, incarnation: 0, renewals: 0 };
                let result = self.foca.announce(unknown_run, &mut self.runtime);
                self.collect_outputs(now, result, out);
            }
        }
        // Counted beforehand, because each timer schedules another.
        let due = self.timers.range(..=(now, u64::MAX)).count();
        for _ in 0..due {
            let Some((_, timer)) = self.timers.pop_first() else { break };
            let result = self.foca.handle_timer(timer, &mut self.runtime);
            self.collect_outputs(now, result, out);
        }
    }

    /// Announces this node's departure, so that the others need not detect it.
    pub fn leave(&mut self, now: BootTime, out: &mut Vec<GossipOutput>) {
        let result = self.foca.leave_cluster(&mut self.runtime);
        self.collect_outputs(now, result, out);
    }

    /// The other known members.
    pub fn members(&self) -> &BTreeSet<NodeId> {
        &self.members
    }

    /// When [`Gossip::tick`] next has something to do.
    pub fn next_deadline(&self) -> BootTime {
        let timer = self.timers.first_key_value().map_or(BootTime::MAX, |((when, _), _)| *when);
        timer.min(self.next_announce)
    }

    fn collect_outputs(
        &mut self,
        now: BootTime,
        result: Result<(), foca::Error>,
        out: &mut Vec<GossipOutput>,
    ) {
        if let Err(error) = result {
            tracing::debug!(%error, "gossip");
        }
        while let Some((to, bytes)) = self.runtime.to_send() {
            out.push(GossipOutput::Send { to: to.node, bytes });
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            if self.timers.len() < MAX_TIMERS {
                self.timer_count += 1;
                self.timers.insert((now.saturating_add(nanos(after)), self.timer_count), timer);
            }
        }
        let mut changed = false;
        while let Some(notification) = self.runtime.to_notify() {
            changed |= !matches!(notification, OwnedNotification::Active);
        }
        if changed {
            self.members = self.foca.iter_members().map(|member| member.id().node).collect();
        }
        while let Ok(verdict) = self.verdicts.try_recv() {
            out.push(GossipOutput::Verdict(verdict));
        }
    }
}

/// Tuned for low cost, since failover does not wait for gossip.
fn config() -> Config {
    const ONE: NonZeroUsize = NonZeroUsize::MIN;
    const THREE: NonZeroUsize = ONE.saturating_add(2);
    let periodic = |frequency, num_members| Some(PeriodicParams { frequency, num_members });
    Config {
        probe_period: Duration::from_secs(1),
        probe_rtt: Duration::from_millis(300),
        num_indirect_probes: THREE,
        max_transmissions: NonZeroU8::MIN.saturating_add(5),
        suspect_to_down_after: Duration::from_secs(4),
        remove_down_after: Some(REMEMBER_DOWN),
        max_packet_size: ONE.saturating_add(MAX_GOSSIP - 1),
        notify_down_members: true,
        periodic_announce: periodic(Duration::from_secs(10), ONE),
        periodic_announce_to_down_members: periodic(Duration::from_secs(5), ONE),
        periodic_gossip: periodic(Duration::from_millis(100), THREE),
    }
}

/// Decodes gossiped reports and decides which to relay.
struct Handler {
    nodes: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The newest version seen, by subject and reporter.
    newest: BTreeMap<(NodeId, NodeId), (u64, u64)>,
    verdicts: mpsc::SyncSender<SuspicionReport>,
}

/// A newer report replaces one with the same subject and reporter.
struct ReportKey {
    pair: (NodeId, NodeId),
    version: (u64, u64),
}

impl Invalidates for ReportKey {
    fn invalidates(&self, other: &Self) -> bool {
        self.pair == other.pair && self.version >= other.version
    }
}

impl BroadcastHandler<RingIdentity> for Handler {
    type Key = ReportKey;
    type Error = postcard::DeserializerError<postcard::UnexpectedEnd, !>;

    fn receive_item(
        &mut self,
        data: &[u8],
        _: Option<&RingIdentity>,
    ) -> Result<Option<ReportKey>, Self::Error> {
        let verdict: SuspicionReport = postcard::from_bytes(data)?;
        let pair = (verdict.subject, verdict.reporter);
        let version = verdict.version();
        let is_known = [pair.0, pair.1].iter().all(|node| self.nodes.lock().contains(node));
        if !is_known || self.newest.get(&pair).is_some_and(|newest| *newest >= version) {
            return Ok(None);
        }
        // With a full queue, the report is dropped until its reporter repeats it.
        if self.verdicts.try_send(verdict).is_err() {
            return Ok(None);
        }
        self.newest.insert(pair, version);
        Ok(Some(ReportKey { pair, version }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suspicion::NodeStatus;

    const MS: u64 = 1_000_000;

    /// A network with simulated time and no loss or delay.
    struct Net {
        now: BootTime,
        nodes: BTreeMap<NodeId, Gossip>,
        heard: Vec<(NodeId, SuspicionReport)>,
    }

    impl Net {
        fn new(size: u64) -> Self {
            let ids: BTreeSet<NodeId> = (1..=size).map(NodeId).collect();
            let nodes = ids.iter().map(|&id| (id, Gossip::new(0, id, &ids, 100, id.0))).collect();
            Net { now: 0, nodes, heard: Vec::new() }
        }

        fn run(&mut self, ms: u64) {
            for _ in 0..ms / 10 {
                self.now += 10 * MS;
                for id in self.nodes.keys().copied().collect::<Vec<_>>() {
                    let mut out = Vec::new();
                    if let Some(node) = self.nodes.get_mut(&id) {
                        node.tick(self.now, &mut out);
                    }
                    self.deliver(id, out);
                }
            }
        }

        fn deliver(&mut self, from: NodeId, outputs: Vec<GossipOutput>) {
            let mut queue: Vec<(NodeId, GossipOutput)> = outputs.into_iter().map(|o| (from, o)).collect();
            while let Some((at, output)) = queue.pop() {
                match output {
                    GossipOutput::Verdict(verdict) => self.heard.push((at, verdict)),
                    GossipOutput::Send { to, bytes } => {
                        assert!(bytes.len() <= MAX_GOSSIP);
                        let Some(node) = self.nodes.get_mut(&to) else { continue };
                        let mut out = Vec::new();
                        node.receive(self.now, &bytes, &mut out);
                        queue.extend(out.into_iter().map(|o| (to, o)));
                    }
                }
            }
        }

        fn members(&self, of: u64) -> Vec<u64> {
            self.nodes[&NodeId(of)].members().iter().map(|n| n.0).collect()
        }
    }

    #[test]
    fn all_find_each_other_and_a_dead_one_goes() {
        let mut net = Net::new(4);
        net.run(1_500);
        assert_eq!(net.members(1), [2, 3, 4]);
        assert_eq!(net.members(3), [1, 2, 4]);
        net.nodes.remove(&NodeId(4));
        net.run(15_000);
        assert_eq!(net.members(1), [2, 3]);
    }

    #[test]
    fn a_leaving_node_is_removed_at_once() {
        let mut net = Net::new(3);
        net.run(1_500);
        let mut out = Vec::new();
        if let Some(node) = net.nodes.get_mut(&NodeId(2)) {
            node.leave(net.now, &mut out);
        }
        net.deliver(NodeId(2), out);
        net.nodes.remove(&NodeId(2));
        net.run(500);
        assert_eq!(net.members(1), [3]);
    }

    #[test]
    fn a_restarted_node_comes_back_even_with_its_clock_set_back() {
        let mut net = Net::new(3);
        net.run(1_500);
        let ids = net.nodes.keys().copied().collect();
        net.nodes.insert(NodeId(2), Gossip::new(net.now, NodeId(2), &ids, 7, 99));
        net.run(5_000);
        assert_eq!(net.members(1), [2, 3]);
        assert_eq!(net.members(2), [1, 3]);
    }

    #[test]
    fn a_node_returns_however_often_it_was_declared_down() {
        let mut net = Net::new(3);
        net.run(1_500);
        for pause in 1..=60 {
            let paused = net.nodes.remove_entry(&NodeId(2));
            net.run(15_000);
            assert_eq!(net.members(1), [3]);
            net.nodes.extend(paused);
            net.run(5_000);
            assert_eq!(net.members(1), [2, 3], "after pause {pause}");
        }
        let ids = net.nodes.keys().copied().collect();
        net.nodes.insert(NodeId(2), Gossip::new(net.now, NodeId(2), &ids, net.now, 99));
        net.run(20_000);
        assert_eq!((net.members(1), net.members(2)), (vec![2, 3], vec![1, 3]));
    }

    #[test]
    fn a_report_reaches_every_node_once() {
        let mut net = Net::new(5);
        net.run(1_500);
        let verdict = SuspicionReport {
            subject: NodeId(5),
            reporter: NodeId(1),
            incarnation: 100,
            number: 1,
            status: NodeStatus::Suspect { silent_ms: 300 },
        };
        let mut out = Vec::new();
        if let Some(node) = net.nodes.get_mut(&NodeId(1)) {
            node.publish(net.now, &verdict, &mut out);
        }
        net.deliver(NodeId(1), out);
        net.run(500);
        let mut heard: Vec<u64> = net.heard.iter().map(|(at, _)| at.0).collect();
        heard.sort_unstable();
        assert_eq!(heard, [2, 3, 4, 5]);
        assert!(net.heard.iter().all(|(_, heard)| *heard == verdict));
    }

    #[test]
    fn garbage_is_survived() {
        let mut net = Net::new(2);
        net.run(1_500);
        let mut out = Vec::new();
        if let Some(node) = net.nodes.get_mut(&NodeId(1)) {
            for len in 0..200 {
                node.receive(net.now, &vec![len as u8; len], &mut out);
            }
        }
        net.deliver(NodeId(1), out);
        net.run(2_000);
        assert_eq!(net.members(1), [2]);
    }
}
