//! How soon a database needs another decision if nothing new is heard of it.

use super::eviction::is_primary_troubled;
use super::view::{ClusterView, ReplicaHealth};
use quorate_model::{Database, Phase, ReplicaState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It is closed or a change is under way. Its delays are milliseconds.
    Busy,
    /// It serves, but a replica is missing, surplus, unwell or silent. Its delays are seconds.
    Ailing,
    /// [`super::next`] decides nothing until its record, a report or a node changes, or a report grows stale.
    Settled,
}

pub fn urgency(view: &ClusterView<'_>, database: &Database) -> Urgency {
    if database.is_asleep() && database.operation.is_none() {
        return Urgency::Settled;
    }
    let serves = database.is_following() || database.phase == Phase::Stable && view.is_gate_open(database);
    if !serves || database.operation.is_some() || view.map.is_draining(database) {
        return Urgency::Busy;
    }
    let is_well = |id| {
        database.replicas[&id].state == ReplicaState::Up
            && view.health(database, id) == ReplicaHealth::Healthy
    };
    let is_whole = database.copies().count() == database.copies as usize
        && (database.is_following() || database.current.voters.len() == database.wanted_voters());
    let is_settled = is_whole && database.copies().all(is_well) && !is_primary_troubled(view, database);
    if is_settled { Urgency::Settled } else { Urgency::Ailing }
}
