//! The nodes that could run another replica of a database.

use super::view::ClusterView;
use quorate_model::{Database, NodeId};
use std::collections::BTreeSet;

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
