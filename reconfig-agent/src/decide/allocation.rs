//! Chooses the node for a new replica. Adds node health and recent failures to the rules of [`placement`].

use super::decision::{Decision, EventDraft};
use super::loss::needs_replacement;
use super::view::ClusterView;
use quorate_model::{Database, DatabaseChange, DiskState, EventKind, NodeId, ReplicaId, RunState, placement};
use std::collections::{BTreeMap, BTreeSet};

/// A new learner on the best node, if there is one.
pub(super) fn allocate(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    place(view, database, None).map(|node| allocate_on(view, database, node))
}

/// A new learner for a primary whose other replicas are all given up: it may share a fault domain with them.
pub(super) fn allocate_second(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    let node = place_apart_from(view, database, &database.primary_node().into_iter().collect())?;
    Some(allocate_on(view, database, node))
}

fn allocate_on(view: &ClusterView<'_>, database: &Database, node: NodeId) -> Decision {
    let note = view.map.collation_mismatch(database, node).map_or(EventDraft::Nothing, |mismatch| {
        EventDraft::Event {
            kind: EventKind::CollationsDiffer,
            reason: format!(
                "{mismatch}; a new copy goes there for lack of a better node. {}",
                mismatch.hint()
            ),
            from: None,
            to: None,
        }
    });
    Decision::Propose { change: DatabaseChange::AllocateReplica { node }, note }
}

pub(super) fn place(
    view: &ClusterView<'_>,
    database: &Database,
    without: Option<ReplicaId>,
) -> Option<NodeId> {
    let kept: BTreeSet<NodeId> = database
        .copies()
        .filter(|id| Some(*id) != without && !needs_replacement(view, database, *id))
        .filter_map(|id| database.node_of(id))
        .collect();
    place_apart_from(view, database, &kept)
}

/// The best node outside the fault domains of `kept`.
fn place_apart_from(view: &ClusterView<'_>, database: &Database, kept: &BTreeSet<NodeId>) -> Option<NodeId> {
    let usable: BTreeSet<NodeId> =
        view.usable_nodes().into_iter().filter(|node| !is_impaired(view, *node)).collect();
    let scarce = view.disks.keys().copied().collect();
    // Nodes on which the fewest replicas failed are tried first.
    let mut by_failures: BTreeMap<u32, BTreeSet<NodeId>> = BTreeMap::new();
    for node in usable {
        let failed = view.failed_copies(database, node);
        if failed.is_none_or(|f| f.may_retry(view.now_ms)) {
            by_failures.entry(failed.map_or(0, |f| f.count)).or_default().insert(node);
        }
    }
    by_failures.values().find_map(|nodes| placement::place_replica(view.map, nodes, &scarce, database, kept))
}

/// Whether the node's disk is unwritable or a replica of any database is impaired there.
fn is_impaired(view: &ClusterView<'_>, node: NodeId) -> bool {
    if view.disks.get(&node).is_some_and(DiskState::is_unwritable) {
        return true;
    }
    let mut reports = view.reports.keys().filter_map(|id| view.report(*id));
    reports.any(|report| report.node == node && matches!(report.run, RunState::Impaired(_)))
}
