//! What the nodes' verdicts mean to an operator. Pure.

use crate::context::RingRow;
use crate::problems::{Problem, ProblemKind, ProblemSubject};
use quorate_model::{BrokenLink, LinkFault, NodeFault, NodeId, NodeVerdicts, PartitionMap, SqlError};
use std::collections::BTreeSet;

/// All values of [`known_verdict`].
pub const VERDICT_NAMES: [&str; 7] = ["ok", "inbound", "outbound", "cut", "disk", "stale map", "flapping"];
/// A heartbeat of this age shows that its sender runs now.
const FRESH_HEARTBEAT_MS: u64 = 300;
const MAX_LISTED_LINKS: usize = 12;

fn verdict_name(fault: Option<NodeFault>) -> &'static str {
    match fault {
        None => "ok",
        Some(NodeFault::Inbound(_)) => "inbound",
        Some(NodeFault::Outbound(_)) => "outbound",
        Some(NodeFault::Cut { .. }) => "cut",
        Some(NodeFault::Disk) => "disk",
        Some(NodeFault::StaleMap) => "stale map",
        Some(NodeFault::Flapping) => "flapping",
    }
}

/// `None` for a node that is not alive and has no known fault. `ring_state` is that of [`RingRow`].
pub fn known_verdict(verdicts: &NodeVerdicts, node: NodeId, ring_state: &str) -> Option<&'static str> {
    let fault = verdicts.fault(node);
    (fault.is_some() || ring_state == "alive").then(|| verdict_name(fault))
}

/// Completes a sentence about calls.
fn symptom(fault: LinkFault) -> &'static str {
    match fault {
        LinkFault::NoAnswer => "get no answer",
        LinkFault::LargePackets => "lose full-sized packets",
        LinkFault::Slow => "are too slow",
    }
}

pub(crate) fn describe_link(map: &PartitionMap, link: &BrokenLink) -> String {
    format!("calls from {} to {} {}", map.name_of(link.from), map.name_of(link.to), symptom(link.fault))
}

/// Lists the broken links that begin or end at a node.
pub(crate) fn broken_links(map: &PartitionMap, verdicts: &NodeVerdicts, node: NodeId) -> Option<String> {
    let links = verdicts.broken_links.iter().filter(|link| link.from == node || link.to == node);
    let texts = Vec::from_iter(links.take(MAX_LISTED_LINKS).map(|link| describe_link(map, link)));
    (!texts.is_empty()).then(|| texts.join("; "))
}

pub fn fault_problem(map: &PartitionMap, node: NodeId, fault: NodeFault) -> Problem {
    let of_link = |calls: &str, link: LinkFault| ProblemKind::NodeLinkFaulty {
        symptom: format!("{calls} {}", symptom(link)),
        suspects: match link {
            LinkFault::NoAnswer => "firewall, address and cable, and its limit of open files",
            LinkFault::LargePackets => "MTU, that of its switch port, and its packet loss",
            LinkFault::Slow => "load, bandwidth and packet loss",
        },
    };
    let kind = match fault {
        NodeFault::Inbound(link) => of_link("the other nodes' calls to it", link),
        NodeFault::Outbound(link) => of_link("its calls to the other nodes", link),
        NodeFault::Cut { peer } => ProblemKind::LinkBroken { peer: map.name_of(peer) },
        NodeFault::Disk => ProblemKind::DiskSlow,
        NodeFault::StaleMap => ProblemKind::NodeMapStale,
        NodeFault::Flapping => ProblemKind::NodeFlapping,
    };
    Problem::new(ProblemSubject::Node(map.name_of(node)), kind)
}

/// In a large cluster a node judges only its neighbourhood, while the leader hears of every fault.
pub(crate) fn merge_verdicts(own: &NodeVerdicts, of_leader: Option<&NodeVerdicts>) -> NodeVerdicts {
    let mut merged = own.clone();
    let Some(of_leader) = of_leader else { return merged };
    for (node, fault) in &of_leader.faults {
        merged.faults.entry(*node).or_insert(*fault);
    }
    for link in &of_leader.broken_links {
        if !own.broken_links.iter().any(|known| (known.from, known.to) == (link.from, link.to)) {
            merged.broken_links.push(*link);
        }
    }
    merged
}

/// A node's fault, unless it works again and only stays out.
pub(crate) fn present_fault(verdicts: &NodeVerdicts, node: NodeId) -> Option<NodeFault> {
    verdicts.fault(node).filter(|fault| *fault != NodeFault::Flapping)
}

/// Whether a known fault lies between `me` and `node`, so that its silence here says nothing about it.
pub(crate) fn is_out_of_sight(verdicts: &NodeVerdicts, me: NodeId, node: NodeId) -> bool {
    let is_cut = |end: NodeId, peer: NodeId| verdicts.fault(end) == Some(NodeFault::Cut { peer });
    let has_faulty_link = matches!(verdicts.fault(me), Some(NodeFault::Inbound(_) | NodeFault::Outbound(_)));
    node != me && (has_faulty_link || is_cut(me, node) || is_cut(node, me))
}

fn has_fresh_heartbeat(row: &RingRow) -> bool {
    row.last_heartbeat_ms.is_some_and(|ms| ms < FRESH_HEARTBEAT_MS)
}

/// The nodes whose heartbeats have just arrived, whoever suspects them.
pub fn heard_nodes(ring: &[RingRow]) -> BTreeSet<NodeId> {
    ring.iter().filter(|row| has_fresh_heartbeat(row)).map(|row| row.node).collect()
}

/// A node without any working call cannot learn its verdict. Heartbeats still show it that the others run.
pub(crate) fn fault_by_heartbeats(
    me: NodeId,
    ring: &[RingRow],
    answering: &BTreeSet<NodeId>,
) -> Option<NodeFault> {
    let is_heard = |row: &&RingRow| row.node != me && row.state == "alive" && has_fresh_heartbeat(row);
    let is_alone = answering.iter().all(|node| *node == me);
    (is_alone && ring.iter().filter(is_heard).count() >= 2)
        .then_some(NodeFault::Outbound(LinkFault::NoAnswer))
}

/// Refuses a failed node as the target of a switchover or a move.
pub(crate) fn require_sound(
    map: &PartitionMap,
    verdicts: &NodeVerdicts,
    node: NodeId,
) -> Result<(), SqlError> {
    let Some(fault) = verdicts.fault(node) else { return Ok(()) };
    let problem = fault_problem(map, node, fault);
    let message = format!("node \"{}\" takes no primary or replica now", map.name_of(node));
    Err(SqlError::wrong_state(message).detail(problem.message()).hint(problem.next_step()))
}
