//! Whether a database can get another replica. [`super::rebuilds`] chooses among the possible nodes.

use super::decision::{Decision, EventDraft};
use super::loss::needs_replacement;
use super::view::ClusterView;
use quorate_model::{Database, DatabaseChange, EventKind, NodeId};
use std::collections::BTreeSet;

/// A new learner, if there is a node for one.
pub(super) fn allocate(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    possible_node(view, database, &kept(view, database)).map(|node| allocate_on(view, database, node))
}

/// A new learner for a primary whose other replicas are all given up: it may share a fault domain with them.
pub(super) fn allocate_second(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    let node = possible_node(view, database, &database.primary_node().into_iter().collect())?;
    Some(allocate_on(view, database, node))
}

pub(super) fn allocate_on(view: &ClusterView<'_>, database: &Database, node: NodeId) -> Decision {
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

/// The nodes of the replicas that stay.
pub(super) fn kept(view: &ClusterView<'_>, database: &Database) -> BTreeSet<NodeId> {
    let staying = database.copies().filter(|id| !needs_replacement(view, database, *id));
    staying.filter_map(|id| database.node_of(id)).collect()
}

/// The first node outside the fault domains of `kept` that could run a replica.
pub(super) fn possible_node(
    view: &ClusterView<'_>,
    database: &Database,
    kept: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let domain = |node: &NodeId| view.map.nodes.get(node).map(|record| &record.fault_domain);
    let taken: Vec<_> = kept.iter().filter_map(domain).collect();
    let outside = view.map.nodes.values().filter(|record| !taken.contains(&&record.fault_domain));
    outside.map(|record| record.id).find(|node| {
        view.is_usable(*node)
            && !view.map.is_leaving(*node)
            && database.replicas_on(*node).next().is_none()
            && view.map.missing_on(database.id, *node).is_none()
            && failures_on(view, database, *node).is_some()
    })
}

/// How many replicas of the database have failed on a node lately; the fewest are tried first. `None` while the node is
/// impaired or must rest after a failure.
pub(super) fn failures_on(view: &ClusterView<'_>, database: &Database, node: NodeId) -> Option<u32> {
    let troubles = view.troubles();
    let is_unwritable = view.disks.get(&node).is_some_and(|disk| disk.state.is_unwritable());
    let failed = troubles.failed.get(&(database.id, node)).copied().unwrap_or_default();
    (!is_unwritable && !troubles.impaired.contains(&node) && failed.may_retry(view.now_ms))
        .then_some(failed.count)
}
