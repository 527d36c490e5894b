//! Decides which nodes fail. A node is blamed only on evidence that a majority of its group does better.

use super::observation::{LinkState, ProbeObservation};
use quorate_model::{BrokenLink, LinkFault, NodeFault, NodeId, NodeVerdicts};
use std::collections::{BTreeMap, BTreeSet};

/// A new connection that loses its first packet still answers within this time.
const BROKEN_AFTER_MS: u64 = 1_750;
/// If one end of a broken link is faulty, its other links have shown that by then.
const CUT_AFTER_MS: u64 = 2_500;
/// A faulty end takes longer to show if only new connections fail, in one direction.
pub(super) const ONE_WAY_CUT_AFTER_MS: u64 = 5_000;
/// Flushes must stay slow for this long, which a single slow one cannot cause.
const SLOW_DISK_AFTER_MS: u64 = 1_500;
/// One flush of this length is enough.
const HUNG_FLUSH_MS: u64 = 2_500;
/// The other nodes' flushes must be this many times faster.
const SLOW_DISK_FACTOR: u64 = 10;
/// The map elects a leader in less time.
const STALE_MAP_AFTER_MS: u64 = 4_000;
const OVERLOAD_DELAY_MS: u64 = 250;
const OVERLOAD_FLUSH_MS: u64 = 500;
/// Silence must last this many times longer when daemons wait for processors.
const OVERLOAD_FACTOR: u64 = 4;

pub(super) struct VerdictInput<'a> {
    pub me: NodeId,
    pub cluster_size: usize,
    /// A group is a node with its neighbours.
    pub group_size: usize,
    pub patience_ms: u64,
    /// Only recent observations are given.
    pub observations: BTreeMap<NodeId, &'a ProbeObservation>,
}

pub(super) fn largest_minority(cluster_size: usize) -> usize {
    cluster_size.saturating_sub(1) / 2
}

pub(super) fn judge(input: &VerdictInput<'_>) -> NodeVerdicts {
    let is_overloaded = input.most(|seen| is_starved(seen) || seen.peak_flush_ms >= OVERLOAD_FLUSH_MS);
    if !input.observations.values().any(|seen| seen.shows_trouble()) {
        return NodeVerdicts { is_overloaded, ..NodeVerdicts::new() };
    }
    let links = LinkMatrix::new(input);
    let minority = largest_minority(input.cluster_size);
    let mut faults = BTreeMap::new();
    for &node in links.peers.keys() {
        let fault =
            links.network_fault(node).or_else(|| input.disk_fault(node)).or_else(|| links.map_fault(node));
        faults.extend(fault.map(|fault| (node, fault)));
    }
    if faults.len() > minority {
        faults.clear();
    }
    let mut cuts = links.cuts();
    while faults.len() < minority {
        cuts.retain(|(node, peer)| !faults.contains_key(node) && !faults.contains_key(peer));
        let Some((node, peer)) = end_with_most_cuts(&cuts) else { break };
        faults.insert(node, NodeFault::Cut { peer });
    }
    let broken_links = links.broken_links(&faults);
    NodeVerdicts { faults, broken_links, is_overloaded }
}

fn is_starved(seen: &ProbeObservation) -> bool {
    seen.peak_delay_ms >= OVERLOAD_DELAY_MS
}

/// `cuts` is sorted. Among equals the highest id stands back, so that all nodes choose alike.
fn end_with_most_cuts(cuts: &[(NodeId, NodeId)]) -> Option<(NodeId, NodeId)> {
    let by_node = cuts.chunk_by(|one, other| one.0 == other.0);
    by_node.max_by_key(|of_node| of_node.len())?.first().copied()
}

impl VerdictInput<'_> {
    fn most(&self, holds: impl Fn(&ProbeObservation) -> bool) -> bool {
        let count = self.observations.values().filter(|seen| holds(seen)).count();
        2 * count > self.group_size.max(self.observations.len())
    }

    fn disk_fault(&self, node: NodeId) -> Option<NodeFault> {
        let own = self.observations.get(&node)?;
        let hangs = own.slow_disk_ms > 0 && own.peak_flush_ms >= HUNG_FLUSH_MS + self.patience_ms;
        let is_slow = (hangs || own.slow_disk_ms >= SLOW_DISK_AFTER_MS)
            && self.most(|other| other.peak_flush_ms < own.peak_flush_ms / SLOW_DISK_FACTOR);
        is_slow.then_some(NodeFault::Disk)
    }
}

struct LinkMatrix<'a> {
    input: &'a VerdictInput<'a>,
    /// Two nodes are peers if either reports a link to the other.
    peers: BTreeMap<NodeId, BTreeSet<NodeId>>,
    are_most_starved: bool,
}

impl<'a> LinkMatrix<'a> {
    fn new(input: &'a VerdictInput<'a>) -> Self {
        let mut peers: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for (&from, seen) in &input.observations {
            for &to in seen.links.keys() {
                peers.entry(from).or_default().insert(to);
                peers.entry(to).or_default().insert(from);
            }
        }
        // Only the nodes that are heard count, so that an isolated node extends its limits when it is starved.
        let starved = input.observations.values().filter(|seen| is_starved(seen)).count();
        LinkMatrix { input, peers, are_most_starved: 2 * starved > input.observations.len() }
    }

    fn peers_of(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        self.peers.get(&node).into_iter().flatten().copied()
    }

    fn pairs(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.peers.iter().flat_map(|(node, peers)| peers.iter().map(move |peer| (*node, *peer)))
    }

    fn state(&self, from: NodeId, to: NodeId) -> Option<LinkState> {
        self.input.observations.get(&from)?.links.get(&to).copied()
    }

    fn limit_ms(&self, usual_ms: u64) -> u64 {
        let factor = if self.are_most_starved { OVERLOAD_FACTOR } else { 1 };
        factor * usual_ms + self.input.patience_ms
    }

    fn has_failed_for(&self, from: NodeId, to: NodeId, usual_ms: u64) -> bool {
        matches!(self.state(from, to), Some(LinkState::Failing { for_ms, .. }) if for_ms >= self.limit_ms(usual_ms))
    }

    fn fault(&self, from: NodeId, to: NodeId) -> Option<LinkFault> {
        match self.state(from, to)? {
            LinkState::Slow | LinkState::StaysSlow if !self.are_most_starved => Some(LinkFault::Slow),
            LinkState::Failing { fault, .. } if self.has_failed_for(from, to, BROKEN_AFTER_MS) => Some(fault),
            _ => None,
        }
    }

    /// Whether the node has a peer with which each reported direction is in one of these states.
    fn has_link(&self, node: NodeId, states: &[LinkState]) -> bool {
        let fits = |from, to| self.state(from, to).is_none_or(|state| states.contains(&state));
        self.peers_of(node).any(|peer| fits(node, peer) && fits(peer, node))
    }

    /// Whether a broken link between `peer` and `node` counts against `node`.
    fn is_witness(&self, peer: NodeId, node: NodeId, fault: LinkFault) -> bool {
        // A node that gets its peers' heartbeats and nothing else has only its own probes to go by.
        if node == self.input.me && !self.input.observations.contains_key(&peer) {
            return true;
        }
        match fault {
            LinkFault::Slow => self.has_link(peer, &[LinkState::Works]),
            _ => self.has_link(peer, &[LinkState::Works, LinkState::Unsteady]),
        }
    }

    fn network_fault(&self, node: NodeId) -> Option<NodeFault> {
        let mut faults = Vec::new();
        let mut inbound = 0;
        for peer in self.peers_of(node) {
            let incoming = self.fault(peer, node);
            let Some(fault) = incoming.or(self.fault(node, peer)) else { continue };
            if self.is_witness(peer, node, fault) {
                faults.push(fault);
                inbound += usize::from(incoming.is_some());
            }
        }
        if 2 * faults.len() <= self.input.group_size {
            return None;
        }
        // The later variants tell an operator more.
        let fault = *faults.iter().max()?;
        Some(if 2 * inbound >= faults.len() { NodeFault::Inbound(fault) } else { NodeFault::Outbound(fault) })
    }

    fn map_fault(&self, node: NodeId) -> Option<NodeFault> {
        let own = self.input.observations.get(&node)?;
        let is_stale = own.stale_map_ms >= self.limit_ms(STALE_MAP_AFTER_MS)
            && self.input.most(|other| other.map_index > own.map_index);
        is_stale.then_some(NodeFault::StaleMap)
    }

    /// Returns each pair of otherwise working nodes whose link is broken or stays slow, in both orders.
    fn cuts(&self) -> Vec<(NodeId, NodeId)> {
        let works = |node: NodeId| {
            self.input.observations.contains_key(&node) && self.has_link(node, &[LinkState::Works])
        };
        let is_cut = |&(one, other): &(NodeId, NodeId)| {
            let ways = [(one, other), (other, one)];
            let both_fail = ways.iter().all(|&(from, to)| self.has_failed_for(from, to, CUT_AFTER_MS));
            let one_fails =
                ways.iter().any(|&(from, to)| self.has_failed_for(from, to, ONE_WAY_CUT_AFTER_MS));
            let stays_slow = !self.are_most_starved
                && ways.iter().any(|&(from, to)| self.state(from, to) == Some(LinkState::StaysSlow));
            (both_fail || one_fails || stays_slow) && works(one) && works(other)
        };
        self.pairs().filter(is_cut).collect()
    }

    /// A link without a failed end is named only once a verdict is overdue, since it casts doubt on both ends.
    fn broken_links(&self, faults: &BTreeMap<NodeId, NodeFault>) -> Vec<BrokenLink> {
        let named = self.pairs().filter(|(from, to)| {
            faults.contains_key(from)
                || faults.contains_key(to)
                || self.has_failed_for(*from, *to, ONE_WAY_CUT_AFTER_MS)
        });
        named.filter_map(|(from, to)| Some(BrokenLink { from, to, fault: self.fault(from, to)? })).collect()
    }
}
