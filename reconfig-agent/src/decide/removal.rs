//! Whether a node may be removed, and the next step that takes one database off it.
//!
//! The replicas of a running node are moved. Those of a node that is down are replaced by the usual maintenance, without
//! its delay. Neither way drops a replica that a configuration counts (safety:removal-keeps-data).

use super::handover::{self, HandoverStep, ReportsByNode, report_of};
use quorate_model::{Database, NodeId, PartitionMap, Phase, placement};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemovalStep {
    Switchover(NodeId),
    Move(NodeId),
    /// What the removal is waiting for.
    Wait(String),
}

/// Why the database cannot do without the node's replica now. The text follows the database's name.
pub fn last_safe_copy(database: &Database, node: NodeId, reports: &ReportsByNode) -> Option<String> {
    let replica = database.replicas_on(node).next()?;
    if let Some(kept) = database.replicas_on(node).find(|id| database.is_quarantined(*id)) {
        return Some(format!("has the quarantined replica {kept} there, which DROP REPLICA deletes"));
    }
    let runs = |id| report_of(database, id, reports).is_some_and(|report| report.run.is_responsive());
    match database.primary() {
        _ if database.phase == Phase::Dropping => None,
        _ if database.phase == Phase::Creating => Some("is being created".to_owned()),
        // A primary has every acknowledged commit.
        Some(primary) if primary != replica && runs(primary) => None,
        Some(primary) if primary == replica && runs(primary) => {
            let follows = |id: &_| handover::follows_closely(database, *id, reports);
            (!database.current.voters.iter().any(follows))
                .then(|| "has its primary there, and no secondary follows it".to_owned())
        }
        _ => Some(format!("has no running primary (phase {})", database.phase.name())),
    }
}

/// The node that can take over the database's replica on `node`.
pub fn successor(
    map: &PartitionMap,
    database: &Database,
    node: NodeId,
    usable: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let kept = database.copies().filter_map(|id| database.node_of(id)).filter(|other| *other != node);
    placement::place_replica(map, usable, &BTreeSet::new(), database, &kept.collect())
}

/// For a database that has a replica on the leaving `node`. `usable` are the nodes that can take a replica.
pub fn next_step(
    map: &PartitionMap,
    database: &Database,
    node: NodeId,
    reports: &ReportsByNode,
    usable: &BTreeSet<NodeId>,
) -> RemovalStep {
    if let Some(operation) = database.operation.and_then(|id| map.operations.get(&id)) {
        return RemovalStep::Wait(format!(
            "{} ({}): {}",
            operation.kind.name(),
            operation.id,
            operation.step
        ));
    }
    if let Some(why) = last_safe_copy(database, node, reports) {
        return RemovalStep::Wait(format!("it {why}"));
    }
    if database.phase != Phase::Stable || !reports.contains_key(&node) {
        return RemovalStep::Wait("its replica is being replaced".to_owned());
    }
    let Some(to) = successor(map, database, node, usable) else {
        return RemovalStep::Wait("no node can take its replica".to_owned());
    };
    if database.primary_node() != Some(node) {
        return RemovalStep::Move(to);
    }
    match handover::next_step(map, database, node, reports) {
        HandoverStep::Switchover(to) => RemovalStep::Switchover(to),
        _ => RemovalStep::Wait("no secondary is ready to become its primary".to_owned()),
    }
}
