//! How soon a database needs another decision if nothing new is heard of it.

use super::view::{ClusterView, ReplicaHealth};
use quorate_model::{Database, Phase, ReplicaState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// A change is under way, whose delays are milliseconds.
    Busy,
    /// It serves, but a replica is missing, surplus, unwell or silent. Its delays are seconds.
    Ailing,
    /// [`super::next`] decides nothing until its record, a report or a node changes, or a report grows stale.
    Settled,
}

pub fn urgency(view: &ClusterView<'_>, database: &Database) -> Urgency {
    if database.phase != Phase::Stable || database.operation.is_some() {
        return Urgency::Busy;
    }
    let is_well = |id| {
        database.replicas[&id].state == ReplicaState::Up
            && view.health(database, id) == ReplicaHealth::Healthy
    };
    let is_whole = database.copies().count() == database.copies as usize
        && database.current.voters.len() == database.wanted_voters();
    if is_whole && database.copies().all(is_well) && view.is_gate_open(database) {
        Urgency::Settled
    } else {
        Urgency::Ailing
    }
}
