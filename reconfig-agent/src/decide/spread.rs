//! Spreads the primaries of a lost node over the survivors, where their replicas are equally advanced.

use super::failover::unimpaired;
use super::loss::is_down;
use super::view::{ClusterView, ReplicaHealth};
use quorate_model::{Database, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// The primaries that each node will have after the elections under way.
pub struct PrimaryCounts<F> {
    /// Returns the candidate that a database's running election prefers.
    preferred: F,
    counts: BTreeMap<NodeId, usize>,
}

impl<F: Fn(&Database) -> Option<ReplicaId>> PrimaryCounts<F> {
    pub fn new(preferred: F) -> PrimaryCounts<F> {
        PrimaryCounts { preferred, counts: BTreeMap::new() }
    }

    /// Chooses the voter to prefer in a tie, unless the election has a better reason for one.
    pub fn assign(&mut self, view: &ClusterView<'_>, database: &Database) -> Option<ReplicaId> {
        let is_lost = is_down(view, database, database.current.primary);
        if !is_lost || database.operation.is_some() || unimpaired(view, database).is_some() {
            return None;
        }
        let voters = database.current.voters.iter().copied();
        let (voter, node) = voters
            .filter(|voter| view.health(database, *voter) == ReplicaHealth::Healthy)
            .filter_map(|voter| Some((voter, database.node_of(voter)?)))
            .min_by_key(|(_, node)| {
                let sorts_differently = view.map.collation_mismatch(database, *node).is_some();
                (sorts_differently, view.map.drain_goal(*node).is_some(), *self.count(view, *node))
            })?;
        *self.count(view, node) += 1;
        Some(voter)
    }

    fn count(&mut self, view: &ClusterView<'_>, node: NodeId) -> &mut usize {
        let is_led_here = |database: &&Database| {
            let primary = database.primary().or_else(|| (self.preferred)(database));
            !database.is_asleep() && primary.and_then(|primary| database.node_of(primary)) == Some(node)
        };
        self.counts
            .entry(node)
            .or_insert_with(|| view.map.databases.on_node(node).filter(is_led_here).count())
    }
}
