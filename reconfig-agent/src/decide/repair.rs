//! Replaces the replicas that the map has as damaged, one at a time.
//!
//! A damaged replica's WAL is as good as any, so it leaves by an ordinary switchover and change of voters. Nothing is built
//! or dropped while the primary is damaged: the sound data may be on any other replica.

use super::allocation::allocate;
use super::decision::{Decision, EventDraft};
use super::membership::change_voters;
use super::view::ClusterView;
use quorate_model::{Database, DatabaseChange, EventKind, ReplicaId};
use std::collections::BTreeSet;

/// The successor of a damaged primary, with the reason.
pub(super) fn successor(view: &ClusterView<'_>, database: &Database) -> Option<(ReplicaId, String)> {
    let primary = Some(database.current.primary).filter(|r| view.map.is_damaged(database, *r))?;
    let to = view.successor(database).filter(|r| !view.map.is_damaged(database, *r) && !view.lags(*r))?;
    Some((to, format!("{primary} is to be rebuilt; a sound replica becomes the primary")))
}

/// The primary is sound.
pub(super) fn next_step(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    let mut voters = database.current.voters.clone();
    let due = view.map.damaged(database).filter(|r| !view.map.awaits_scrub(database, *r));
    let damaged = due.min_by_key(|r| voters.contains(r))?;
    let is_voter = voters.remove(&damaged);
    let has_ready = |voters: &BTreeSet<ReplicaId>| voters.iter().any(|r| view.is_ready(database, *r));
    if !is_voter {
        let reason = format!("{damaged} is dropped, and rebuilt from a sound replica");
        let note = EventDraft::Event { kind: EventKind::ReplicaLost, reason, from: Some(damaged), to: None };
        return has_ready(&voters)
            .then_some(Decision::Propose { change: DatabaseChange::DropReplica { replica: damaged }, note });
    }
    // With a spare node it goes on voting until its successor is built.
    match database.learners().next() {
        Some(built) if view.has_caught_up(database, built) => voters.extend([built]),
        Some(_) => return None,
        None => {
            if let Some(allocation) = allocate(view, database) {
                return Some(allocation);
            }
        }
    }
    has_ready(&voters)
        .then(|| Decision::Propose { change: change_voters(database, voters), note: EventDraft::Nothing })
}
