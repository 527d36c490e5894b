//! Which of the databases that want another copy get one now, and where: those with the fewest working copies first,
//! within each machine's budget.

use super::decision::Decision;
use super::view::{ClusterView, ReplicaHealth};
use super::{allocation, free_nodes};
use quorate_fleet::{Layout, Observations};
use quorate_model::{Database, DatabaseChange, DatabaseId, NodeId, Phase};
use std::collections::BTreeMap;

/// Whether a decision asks for another copy. Its node is only a possible one, until [`schedule`] has chosen.
pub fn wants_copy(decision: &Decision) -> bool {
    matches!(decision, Decision::Propose { change: DatabaseChange::AllocateReplica { .. }, .. })
}

/// `proposed` are the copies that the map may not show yet.
pub fn schedule<'d>(
    view: &ClusterView<'_>,
    mut wanting: Vec<&'d Database>,
    proposed: &BTreeMap<DatabaseId, NodeId>,
) -> Vec<(&'d Database, NodeId, Decision)> {
    let nodes = view.usable_nodes().map(|node| (node, view.disks.get(&node)));
    // A copy that is being built has no size yet, but the last report of a lost one has.
    let seen = Observations::gather(view.map, nodes, |replica| Some(&view.reports.get(&replica)?.report));
    let mut layout = Layout::of(view.map, &seen);
    for (database, node) in proposed {
        layout.book_rebuild(*database, *node);
    }
    let works = |database: &Database, replica| view.health(database, replica) == ReplicaHealth::Healthy;
    let is_blocked = |d: &Database| {
        !d.is_following() && (d.phase != Phase::Stable || !d.current.voters.iter().any(|r| works(d, *r)))
    };
    wanting.sort_by_cached_key(|d| (!is_blocked(d), d.copies().filter(|r| works(d, *r)).count(), d.id));
    let place = |database: &'d Database| {
        let mut kept = allocation::kept(view, database);
        // Copies that were given up may share a fault domain with the new one, if there is no other way.
        if is_blocked(database) && free_nodes::possible_node(view, database, &kept).is_none() {
            kept = database.primary_node().into_iter().collect();
        }
        // The layout counts a move as done, but its source holds a replica until then.
        let is_free = |node| database.replicas_on(node).next().is_none();
        let rank = |node| free_nodes::failures_on(view, database, node).filter(|_| is_free(node));
        let node = layout.place_rebuild(database.id, &kept, is_blocked(database), rank)?;
        Some((database, node, allocation::allocate_on(view, database, node)))
    };
    wanting.into_iter().filter_map(place).collect()
}
