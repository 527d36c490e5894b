//! Keeps what one node has observed and heard, and decides whom it probes.

use super::flapping::{FlapHistory, hold_after_crashes_ms};
use super::judge::{ONE_WAY_CUT_AFTER_MS, VerdictInput, judge, largest_minority};
use super::link::{LinkHistory, ProbeOutcome};
use super::neighbours::neighbours;
use super::observation::{LinkState, ProbeObservation};
use quorate_model::{NodeFault, NodeId, NodeVerdicts};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) const TICK_MS: u64 = 250;
/// Delays and flushes are remembered for this many ticks.
const PEAK_TICKS: usize = 40;
const NOTABLE_FLUSH_MS: u64 = 200;
const SLOW_FLUSH_MS: u64 = 2_000;
const PROBES_PER_TURN: u64 = 4;
const OBSERVATION_LIFE_MS: u64 = 3_000;
/// A suspect of the ring is absent if nobody has heard it for this long. News that a third node relays is younger,
/// and a link takes longer to count as broken.
const ABSENT_AFTER_MS: u64 = 1_400;
/// Probes that began during an absence may still fail for this long.
const RETURN_GRACE_MS: u64 = 1_000;
/// The ring of a daemon that has just started may not know yet who is down.
const START_GRACE_MS: u64 = 5_000;
/// A node in a large cluster probes this many nodes in doubt, besides its neighbours and the leader.
const MAX_DOUBTED: usize = 2;
const DOUBT_MS: u64 = 5_000;

/// What a node measures of itself at each tick.
#[derive(Clone, Copy, Default)]
pub(super) struct OwnSample {
    pub delay_ms: u64,
    pub flush_ms: u64,
    pub has_waiting_commits: bool,
    pub map_index: Option<u64>,
    pub leader: Option<NodeId>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct ProbePlan {
    pub is_padded: bool,
    pub tries_new_connection: bool,
    /// The probe's deadlines grow by this much.
    pub extra_ms: u64,
}

#[derive(Default)]
struct ProbedPeer {
    link: LinkHistory,
    probes: u64,
    excused_until_ms: u64,
}

struct Heard {
    observation: ProbeObservation,
    at_ms: u64,
}

impl Heard {
    fn age_ms(&self, now_ms: u64) -> u64 {
        self.observation.age_ms.saturating_add(now_ms.saturating_sub(self.at_ms))
    }
}

/// The monitor's times count from its creation.
#[derive(Default)]
pub(super) struct VerdictMonitor {
    own: ProbeObservation,
    patience_ms: u64,
    members: Vec<NodeId>,
    neighbours: BTreeSet<NodeId>,
    /// A node in doubt is probed until the given time.
    doubted: BTreeMap<NodeId, u64>,
    probed: BTreeMap<NodeId, ProbedPeer>,
    heard: BTreeMap<NodeId, Heard>,
    absent: BTreeSet<NodeId>,
    samples: VecDeque<OwnSample>,
    flaps: FlapHistory,
    early_crashes: u32,
    has_heard_peer: bool,
}

impl VerdictMonitor {
    pub fn new(node: NodeId, incarnation: u64, patience_ms: u64) -> VerdictMonitor {
        let own = ProbeObservation { node, incarnation, ..ProbeObservation::default() };
        VerdictMonitor { own, patience_ms, ..VerdictMonitor::default() }
    }

    pub fn set_early_crashes(&mut self, count: u32) {
        self.early_crashes = count;
    }

    /// `members` is sorted.
    pub fn set_members(&mut self, members: Vec<NodeId>) {
        let is_member = |node: &NodeId| members.binary_search(node).is_ok();
        self.heard.retain(|node, _| is_member(node));
        self.doubted.retain(|node, _| is_member(node));
        self.flaps.retain(is_member);
        self.neighbours = neighbours(self.own.node, &members);
        self.members = members;
    }

    /// Whether any observation has arrived, even of a node that is not known as a member.
    pub fn has_heard_peer(&self) -> bool {
        self.has_heard_peer
    }

    pub fn probed(&self) -> Vec<NodeId> {
        self.probed.keys().copied().collect()
    }

    /// Has a node that is no neighbour probed for a while.
    pub fn doubt(&mut self, node: NodeId, now_ms: u64) {
        let has_room = self.doubted.len() < MAX_DOUBTED || self.doubted.contains_key(&node);
        if has_room && self.is_other_member(node) && !self.neighbours.contains(&node) {
            self.doubted.insert(node, now_ms + DOUBT_MS + self.patience_ms);
        }
    }

    /// Traffic between zones is paid for. So while all is well, the peers take turns at a padded probe and at a new
    /// connection.
    pub fn begin_probe(&mut self, to: NodeId, now_ms: u64) -> ProbePlan {
        let me = self.own.node;
        let is_urgent = self.has_new_failure(to, now_ms);
        let is_quiet = self.is_quiet(now_ms);
        let round = PROBES_PER_TURN * self.probed.len() as u64;
        // A node begins with its successor, so that the probes of one peer are spread over the round.
        let earlier = self.probed.keys().filter(|node| (**node < me, **node) < (to < me, to)).count();
        let turn = PROBES_PER_TURN * earlier as u64;
        let Some(peer) = self.probed.get_mut(&to) else { return ProbePlan::default() };
        let step = peer.probes % round;
        peer.probes += 1;
        peer.link.begin_probe();
        let has_failed = peer.link.has_failed();
        ProbePlan {
            is_padded: !is_quiet || has_failed || peer.link.has_slow_probes() || step == turn,
            tries_new_connection: is_urgent || has_failed || step == turn + PROBES_PER_TURN / 2,
            extra_ms: self.patience_ms + peer.link.allowance_ms,
        }
    }

    pub fn has_waiting_commits(&self) -> bool {
        self.samples.front().is_some_and(|sample| sample.has_waiting_commits)
    }

    /// Whether this node should time a flush now. An old timing would get one node blamed for a stall of all disks.
    pub fn needs_flush_timing(&self, now_ms: u64) -> bool {
        let limit_ms = NOTABLE_FLUSH_MS.max(self.own.peak_flush_ms);
        self.recent(now_ms).any(|seen| seen.peak_flush_ms > limit_ms)
    }

    pub fn end_probe(&mut self, to: NodeId, outcome: ProbeOutcome) {
        // A wait for a processor, at either end, says nothing about the link.
        let their_delay_ms = self.heard.get(&to).map_or(0, |heard| heard.observation.peak_delay_ms);
        let slack_ms = 2 * their_delay_ms.max(self.own.peak_delay_ms) + self.patience_ms / 4;
        if let Some(peer) = self.probed.get_mut(&to) {
            peer.link.record(outcome, slack_ms);
        }
    }

    /// Returns the observations of this node, of its neighbours, and of the nodes that `to` cannot reach.
    pub fn news_for(&mut self, to: NodeId, now_ms: u64) -> Vec<ProbeObservation> {
        self.own.sequence += 1;
        let mut nodes = self.neighbours.clone();
        if let Some(heard) = self.heard.get(&to) {
            nodes.extend(heard.observation.faulty_links());
        }
        nodes.remove(&to);
        let mut news = vec![self.own.clone()];
        for heard in nodes.iter().filter_map(|node| self.heard.get(node)) {
            if self.is_recent(heard, now_ms) {
                news.push(ProbeObservation { age_ms: heard.age_ms(now_ms), ..heard.observation.clone() });
            }
        }
        news
    }

    pub fn hear(&mut self, news: Vec<ProbeObservation>, now_ms: u64) {
        self.has_heard_peer |= !news.is_empty();
        for observation in news {
            let node = observation.node;
            if let Some(known) = self.heard.get(&node) {
                let has_restarted = known.observation.incarnation != observation.incarnation;
                let is_newer = if has_restarted {
                    observation.age_ms < known.age_ms(now_ms)
                } else {
                    observation.sequence > known.observation.sequence
                };
                if !is_newer {
                    continue;
                }
                if has_restarted {
                    self.flaps.forget(node);
                }
            }
            if self.is_other_member(node) {
                self.heard.insert(node, Heard { observation, at_ms: now_ms });
            }
        }
    }

    /// `is_suspect` is the ring's opinion.
    pub fn tick(
        &mut self,
        sample: OwnSample,
        is_suspect: &dyn Fn(NodeId) -> bool,
        now_ms: u64,
    ) -> NodeVerdicts {
        self.choose_probed(sample.leader, now_ms);
        let mut absent = BTreeSet::from_iter(self.probed());
        absent.retain(|node| self.is_absent(*node, is_suspect, now_ms));
        self.observe_links(&absent, now_ms);
        self.observe_self(sample, now_ms);

        let group_size = self.neighbours.len() + 1;
        let present = self.recent(now_ms).filter(|seen| !absent.contains(&seen.node));
        let input = VerdictInput {
            me: self.own.node,
            cluster_size: self.members.len(),
            group_size,
            patience_ms: self.patience_ms,
            observations: present.map(|seen| (seen.node, seen)).collect(),
        };
        let mut verdicts = judge(&input);
        verdicts.faults.retain(|node, _| !absent.contains(node));

        // To a node that is cut off or was paused, the others only seem absent.
        let working = self.own.links.values().filter(|state| **state == LinkState::Works).count();
        let is_connected = 2 * (working + 1) > group_size && sample.delay_ms < TICK_MS;
        for &node in &absent {
            if is_connected && !self.absent.contains(&node) && self.heard.contains_key(&node) {
                self.flaps.record(node, None, now_ms);
            }
        }
        self.flaps.hold(&mut verdicts.faults, &absent, largest_minority(self.members.len()), now_ms);
        self.absent = absent;
        self.share_holds(&mut verdicts.faults, sample.leader, now_ms);
        verdicts
    }

    /// The nodes' counts of faults differ, and only a node itself knows its crashes. So all adopt the holds on which
    /// the leader acts, and those that nodes put on themselves.
    fn share_holds(&mut self, faults: &mut BTreeMap<NodeId, NodeFault>, leader: Option<NodeId>, now_ms: u64) {
        let flapping = faults.iter().filter(|(_, fault)| **fault == NodeFault::Flapping);
        self.own.held_out = flapping.map(|(node, _)| *node).collect();
        if now_ms < hold_after_crashes_ms(self.early_crashes) {
            self.own.held_out.insert(self.own.node);
        }
        let mut held: BTreeSet<NodeId> = BTreeSet::new();
        for seen in self.recent(now_ms) {
            held.extend(seen.held_out.iter().filter(|node| **node == seen.node || leader == Some(seen.node)));
        }
        held.retain(|node| !faults.contains_key(node) && !self.absent.contains(node));
        if held.len() + faults.len() + self.absent.len() <= largest_minority(self.members.len()) {
            faults.extend(held.into_iter().map(|node| (node, NodeFault::Flapping)));
        }
    }

    fn is_other_member(&self, node: NodeId) -> bool {
        node != self.own.node && self.members.binary_search(&node).is_ok()
    }

    fn is_recent(&self, heard: &Heard, now_ms: u64) -> bool {
        heard.age_ms(now_ms) < OBSERVATION_LIFE_MS + self.patience_ms
    }

    fn recent(&self, now_ms: u64) -> impl Iterator<Item = &ProbeObservation> {
        let recent = self.heard.values().filter(move |heard| self.is_recent(heard, now_ms));
        recent.map(|heard| &heard.observation).chain([&self.own])
    }

    /// An absent node is left to the ring, and gets no verdict that could delay its return.
    fn is_absent(&self, node: NodeId, is_suspect: &dyn Fn(NodeId) -> bool, now_ms: u64) -> bool {
        match self.heard.get(&node) {
            Some(heard) => heard.age_ms(now_ms) >= ABSENT_AFTER_MS + self.patience_ms && is_suspect(node),
            None => now_ms < START_GRACE_MS + self.patience_ms || is_suspect(node),
        }
    }

    /// Whether no commit waits here, and every link that this node hears of works.
    fn is_quiet(&self, now_ms: u64) -> bool {
        let mut links = self.recent(now_ms).flat_map(|seen| seen.links.values());
        !self.has_waiting_commits() && links.all(|state| *state == LinkState::Works)
    }

    /// Whether a link from this node or to `peer` has begun to fail. The link between them then tells who is faulty.
    fn has_new_failure(&self, peer: NodeId, now_ms: u64) -> bool {
        let limit_ms = ONE_WAY_CUT_AFTER_MS + self.patience_ms;
        let to_peer = self.recent(now_ms).filter_map(|seen| seen.links.get(&peer));
        let mut states = to_peer.chain(self.own.links.values());
        states.any(|state| matches!(state, LinkState::Failing { for_ms, .. } if *for_ms < limit_ms))
    }

    fn choose_probed(&mut self, leader: Option<NodeId>, now_ms: u64) {
        let me = self.own.node;
        self.doubted.retain(|_, until_ms| now_ms < *until_ms);
        // The leader needs the word of both ends of a cut.
        let reporters = self.recent(now_ms).filter(|seen| seen.node == me || leader == Some(me));
        let unreached = Vec::from_iter(reporters.flat_map(|seen| seen.faulty_links()));
        for node in unreached {
            self.doubt(node, now_ms);
        }
        let mut wanted = self.neighbours.clone();
        wanted.extend(self.doubted.keys());
        let is_near = |node: NodeId| node == me || self.neighbours.contains(&node);
        if self.recent(now_ms).any(|seen| is_near(seen.node) && seen.shows_trouble()) {
            wanted.extend(leader.filter(|leader| self.is_other_member(*leader)));
        }
        self.probed.retain(|node, _| wanted.contains(node));
        for node in wanted {
            self.probed.entry(node).or_default();
        }
    }

    fn observe_links(&mut self, absent: &BTreeSet<NodeId>, now_ms: u64) {
        self.own.links.clear();
        for (node, peer) in &mut self.probed {
            if absent.contains(node) {
                peer.excused_until_ms = now_ms + RETURN_GRACE_MS + self.patience_ms;
            }
            if now_ms < peer.excused_until_ms {
                peer.link = LinkHistory::default();
            }
            // Waits are counted in ticks, so that a pause of this node is not blamed on the others.
            peer.link.advance(TICK_MS);
            self.own.links.extend(peer.link.state().map(|state| (*node, state)));
        }
    }

    fn observe_self(&mut self, sample: OwnSample, now_ms: u64) {
        self.samples.push_front(sample);
        self.samples.truncate(PEAK_TICKS);
        let me = self.own.node;
        let is_disk_slow = sample.flush_ms >= SLOW_FLUSH_MS + self.patience_ms;
        let stands_still = sample.map_index.is_some() && sample.map_index == self.own.map_index;
        let is_behind = self.recent(now_ms).any(|seen| seen.map_index > sample.map_index);
        // A leader that cannot reach this node may itself be the faulty one.
        let is_unreached = self.recent(now_ms).any(|seen| seen.faulty_links().any(|peer| peer == me));
        let is_map_stale = stands_still && is_behind && !is_unreached;
        let mut delays = Vec::from_iter(self.samples.iter().map(|sample| sample.delay_ms));
        delays.sort_unstable();
        // One pause is no overload, so the longest delay does not count.
        delays.pop();
        let own = &mut self.own;
        own.peak_delay_ms = delays.pop().unwrap_or(0);
        own.peak_flush_ms = self.samples.iter().map(|sample| sample.flush_ms).max().unwrap_or(0);
        own.slow_disk_ms = if is_disk_slow { own.slow_disk_ms + TICK_MS } else { 0 };
        own.stale_map_ms = if is_map_stale { own.stale_map_ms + TICK_MS } else { 0 };
        own.map_index = sample.map_index;
    }
}
