//! Chooses the node for a new replica. Adds node health and recent failures to the rules of [`placement`].

use super::decision::{Act, Note};
use super::loss::is_beyond_return;
use super::view::View;
use quorate_model::{Change, Database, DiskState, EventKind, NodeId, ReplicaId, RunState, placement};
use std::collections::{BTreeMap, BTreeSet};

/// A new learner on the best node, if there is one.
pub(super) fn allocate(view: &View<'_>, database: &Database) -> Option<Act> {
    place(view, database, None).map(|node| allocate_on(view, database, node))
}

/// A new learner for a primary whose other replicas are all given up: it may share a fault domain with them.
pub(super) fn allocate_second(view: &View<'_>, database: &Database) -> Option<Act> {
    let node = place_apart_from(view, database, &database.primary_node().into_iter().collect())?;
    Some(allocate_on(view, database, node))
}

fn allocate_on(view: &View<'_>, database: &Database, node: NodeId) -> Act {
    let note = view.map.collation_mismatch(database, node).map_or(Note::Nothing, |mismatch| Note::Event {
        kind: EventKind::CollationsDiffer,
        reason: format!("{mismatch}; a new copy goes there for lack of a better node. {}", mismatch.hint()),
        from: None,
        to: None,
    });
    Act::Propose { change: Change::AllocateReplica { node }, note }
}

pub(super) fn place(view: &View<'_>, database: &Database, without: Option<ReplicaId>) -> Option<NodeId> {
    let kept: BTreeSet<NodeId> = database
        .copies()
        .filter(|id| Some(*id) != without && !is_beyond_return(view, database, *id))
        .filter_map(|id| database.node_of(id))
        .collect();
    place_apart_from(view, database, &kept)
}

/// The best node outside the fault domains of `kept`.
fn place_apart_from(view: &View<'_>, database: &Database, kept: &BTreeSet<NodeId>) -> Option<NodeId> {
    let usable: BTreeSet<NodeId> =
        view.usable_nodes().into_iter().filter(|node| !is_impaired(view, *node)).collect();
    let scarce = view.disks.keys().copied().collect();
    // Nodes on which the fewest replicas failed are tried first.
    let mut by_failures: BTreeMap<u32, BTreeSet<NodeId>> = BTreeMap::new();
    for node in usable {
        let failed = view.failed_copies(database, node);
        if failed.is_none_or(|f| f.is_over(view.now_ms)) {
            by_failures.entry(failed.map_or(0, |f| f.count)).or_default().insert(node);
        }
    }
    by_failures.values().find_map(|nodes| placement::place_replica(view.map, nodes, &scarce, database, kept))
}

/// Whether the node's disk is unwritable or a replica of any database is impaired there.
fn is_impaired(view: &View<'_>, node: NodeId) -> bool {
    if view.disks.get(&node).is_some_and(DiskState::takes_nothing) {
        return true;
    }
    let mut reports = view.reports.keys().filter_map(|id| view.report(*id));
    reports.any(|report| report.node == node && matches!(report.run, RunState::Impaired(_)))
}
