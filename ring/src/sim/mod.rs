//! A whole ring in virtual time. Each node runs the daemon's driver, with its sealed datagrams, challenges
//! and gossip. One seed decides everything. A datagram takes 1 or 2 ms; computing takes no time.

mod node;

use crate::event::RingEvent;
use crate::packet::HEADER;
use node::VirtualNode;
use quorate_clock::BootTime;
use quorate_model::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const MS: u64 = 1_000_000;
/// Datagrams that a socket holds: about as many small ones as with Linux's default limit.
const SOCKET_QUEUE: usize = 256;
/// Nodes that start together do so within this time.
const START_SPREAD_MS: u64 = 200;
/// How long the ring is given for anything.
const PATIENCE_MS: u64 = 15_000;

/// When `leader` first heard of each of the `lost` nodes, in milliseconds after they all failed at once.
/// The nodes are 1 to `size`.
pub fn detection_ms(size: u16, leader: NodeId, lost: &BTreeSet<NodeId>, seed: u64) -> BTreeMap<NodeId, u64> {
    let mut ring = VirtualRing::start(size, leader, true, seed);
    ring.kill(lost);
    ring.agree_on(lost);
    ring.take_record().told
}

/// What happened in a stretch of time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RingRecord {
    pub ms: u64,
    /// When the leader's daemon was first told to suspect each node.
    pub told: BTreeMap<NodeId, u64>,
    /// Datagrams, by sender.
    pub sent: BTreeMap<NodeId, u64>,
    pub bytes: u64,
    /// The first bytes of the bodies sent, which name their kinds.
    pub kinds: BTreeSet<u8>,
    /// Datagrams that the network lost by chance.
    pub lost: u64,
    /// Datagrams that found the socket of a running node full.
    pub overflowed: u64,
}

impl RingRecord {
    /// Datagrams a second of the average node that sent any.
    pub fn mean_rate(&self) -> u64 {
        self.sent.values().sum::<u64>() * 1_000 / (self.ms * self.sent.len() as u64).max(1)
    }

    /// Datagrams a second of the node that sent most.
    pub fn top_rate(&self) -> u64 {
        self.sent.values().max().map_or(0, |most| most * 1_000 / self.ms.max(1))
    }
}

struct Slot {
    node: Option<VirtualNode>,
    /// A stopped node starts then.
    starts: Option<BootTime>,
    paused_until: BootTime,
    wakes: BootTime,
}

/// Nodes 1 to `size`. The leader is only the node whose events are recorded.
pub struct VirtualRing {
    /// The share of datagrams that the network loses.
    pub loss: f64,
    /// Nodes that reach only each other.
    pub cut_off: BTreeSet<NodeId>,
    /// Whether the leader's daemon leaves the ring's events in their queue.
    pub is_leader_busy: bool,
    size: u16,
    leader: NodeId,
    all_relay: bool,
    clock: Arc<AtomicU64>,
    rng: StdRng,
    slots: Vec<Slot>,
    /// What arrives in one millisecond, and in two.
    flying: [Vec<(NodeId, Vec<u8>)>; 2],
    record: RingRecord,
}

impl VirtualRing {
    /// Starts all nodes and runs until none is given time to start any more.
    /// `all_relay` is as in [`crate::Ring::set_all_relay`].
    pub fn start(size: u16, leader: NodeId, all_relay: bool, seed: u64) -> VirtualRing {
        let stopped = |_| Slot { node: None, starts: None, paused_until: 0, wakes: 0 };
        let mut ring = VirtualRing {
            loss: 0.0,
            cut_off: BTreeSet::new(),
            is_leader_busy: false,
            size,
            leader,
            all_relay,
            clock: Arc::default(),
            rng: StdRng::seed_from_u64(seed),
            slots: (0..size).map(stopped).collect(),
            flying: Default::default(),
            record: RingRecord::default(),
        };
        ring.restart(&(1..=size.into()).map(NodeId).collect());
        ring.run(START_SPREAD_MS + 3_300);
        ring.take_record();
        ring
    }

    pub fn kill(&mut self, nodes: &BTreeSet<NodeId>) {
        nodes.iter().for_each(|node| self.slot(*node).node = None);
    }

    pub fn restart(&mut self, nodes: &BTreeSet<NodeId>) {
        for &node in nodes {
            self.slot(node).starts = Some(self.now() + self.rng.random_range(0..START_SPREAD_MS) * MS);
        }
    }

    /// Stops a process for a while. Its socket keeps receiving.
    pub fn pause(&mut self, node: NodeId, ms: u64) {
        self.slot(node).paused_until = self.now() + ms * MS;
    }

    /// Tells one node what its map says of the releases.
    pub fn set_all_relay(&mut self, node: NodeId, all_relay: bool) {
        if let Some(node) = &self.slot(node).node {
            node.shared.all_relay.store(all_relay, Ordering::Relaxed);
        }
    }

    /// Returns what happened since the last call.
    pub fn take_record(&mut self) -> RingRecord {
        std::mem::take(&mut self.record)
    }

    /// Runs until all other running nodes suspect exactly these, and returns the milliseconds that took.
    pub fn agree_on(&mut self, suspects: &BTreeSet<NodeId>) -> Option<u64> {
        const STEP_MS: u64 = 10;
        (1..=PATIENCE_MS / STEP_MS).map(|step| step * STEP_MS).find(|_| {
            self.run(STEP_MS);
            let others = (1..).map(NodeId).zip(&self.slots).filter(|(id, _)| !suspects.contains(id));
            others
                .filter_map(|(_, slot)| slot.node.as_ref())
                .all(|node| node.shared.snapshot.lock().suspects.keys().eq(suspects))
        })
    }

    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.clock.fetch_add(MS, Ordering::Relaxed);
            self.record.ms += 1;
            self.deliver();
            (1..=self.size.into()).for_each(|id| self.turn(NodeId(id)));
        }
    }

    fn now(&self) -> BootTime {
        self.clock.load(Ordering::Relaxed)
    }

    fn slot(&mut self, node: NodeId) -> &mut Slot {
        &mut self.slots[node.0 as usize - 1]
    }

    fn deliver(&mut self) {
        let now = self.now();
        let arriving = std::mem::take(&mut self.flying[0]);
        self.flying.swap(0, 1);
        for (to, bytes) in arriving {
            let slot = &mut self.slots[to.0 as usize - 1];
            let Some(node) = &slot.node else { continue };
            let mut queue = node.socket.incoming.lock();
            if queue.len() < SOCKET_QUEUE {
                queue.push_back(bytes);
            } else if slot.paused_until < now {
                self.record.overflowed += 1;
            }
            slot.wakes = now;
        }
    }

    fn turn(&mut self, id: NodeId) {
        let now = self.now();
        let slot = &mut self.slots[id.0 as usize - 1];
        if slot.starts.take_if(|starts| *starts <= now).is_some() {
            let node = VirtualNode::start(id, self.size, self.clock.clone(), self.rng.random());
            node.shared.all_relay.store(self.all_relay, Ordering::Relaxed);
            (slot.node, slot.wakes) = (Some(node), now);
        }
        if now < slot.wakes.max(slot.paused_until) {
            return;
        }
        let Some(node) = &mut slot.node else { return };
        node.driver.turn(None);
        slot.wakes = node.driver.rest().end;
        while !(self.is_leader_busy && id == self.leader)
            && let Ok(event) = node.events.try_recv()
        {
            if let RingEvent::Suspect { node, .. } = event
                && id == self.leader
            {
                self.record.told.entry(node).or_insert(self.record.ms);
            }
        }
        for (to, bytes) in node.socket.outgoing.lock().drain(..) {
            *self.record.sent.entry(id).or_default() += 1;
            self.record.bytes += bytes.len() as u64;
            self.record.kinds.insert(bytes[HEADER]);
            if self.rng.random_bool(self.loss) {
                self.record.lost += 1;
            } else if self.cut_off.contains(&id) == self.cut_off.contains(&to) {
                self.flying[usize::from(self.rng.random::<bool>())].push((to, bytes));
            }
        }
    }
}
