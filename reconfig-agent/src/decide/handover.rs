//! What a node does with one database before it stops or is removed, so that the database does not fail over.

use quorate_model::{Database, NodeId, OperationKind, PartitionMap, Phase, ReplicaId, ReplicaReport};
use std::collections::BTreeMap;

/// The replica reports of each node that answers and is not stopping.
pub type ReportsByNode = BTreeMap<NodeId, Vec<ReplicaReport>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverStep {
    /// The database does not depend on this node.
    Done,
    Switchover(NodeId),
    /// A change that takes a moment is under way.
    Wait,
    /// The primary is here and has to stay, for this reason.
    Impossible(&'static str),
}

pub fn next_step(
    map: &PartitionMap,
    database: &Database,
    me: NodeId,
    reports: &ReportsByNode,
) -> HandoverStep {
    let is_here = |replica: &ReplicaId| database.node_of(*replica) == Some(me);
    let is_ready = |replica: &ReplicaId| !is_here(replica) && follows_closely(database, *replica, reports);
    let has_followers = database.copies().any(|replica| is_ready(&replica));
    let operation = database.operation.and_then(|id| map.operations.get(&id)).map(|o| &o.kind);
    let others_run = database.copies().any(|replica| {
        !is_here(&replica) && report_of(database, replica, reports).is_some_and(ReplicaReport::is_healthy)
    });
    let primary_is_here = is_here(&database.current.primary);
    match database.phase {
        _ if !database.members().iter().any(is_here) => return HandoverStep::Done,
        Phase::Creating | Phase::Dropping | Phase::QuorumLost { .. } | Phase::Asleep => {
            return HandoverStep::Done;
        }
        _ if !others_run && primary_is_here => return HandoverStep::Impossible("no other replica runs"),
        _ if !others_run => return HandoverStep::Done,
        Phase::Stable if !matches!(operation, Some(OperationKind::Switchover { .. })) => {}
        _ => return HandoverStep::Wait,
    }
    if !primary_is_here {
        // A learner that has caught up votes in a moment. Until then commits need this node.
        let is_needed = has_followers && !database.current.voters.iter().any(is_ready);
        return if is_needed { HandoverStep::Wait } else { HandoverStep::Done };
    }
    if operation.is_some() {
        return HandoverStep::Impossible("another operation is running on it");
    }
    let primaries = |node| map.databases.values().filter(|d| d.primary_node() == Some(node)).count();
    let targets = database.current.voters.iter().filter(|r| is_ready(r)).filter_map(|r| database.node_of(*r));
    let cost = |node: &NodeId| {
        let is_going = map.is_leaving(*node) || map.drain_goal(*node).is_some();
        (is_going, map.collation_mismatch(database, *node).is_some(), primaries(*node))
    };
    // A replica that runs is about to catch up, or to be admitted.
    targets.min_by_key(cost).map_or(HandoverStep::Wait, HandoverStep::Switchover)
}

pub(super) fn report_of<'a>(
    database: &Database,
    replica: ReplicaId,
    reports: &'a ReportsByNode,
) -> Option<&'a ReplicaReport> {
    reports.get(&database.node_of(replica)?)?.iter().find(|report| report.replica == replica)
}

pub(super) fn follows_closely(database: &Database, replica: ReplicaId, reports: &ReportsByNode) -> bool {
    report_of(database, replica, reports).is_some_and(|report| quorate_fleet::follows(database, report))
}
