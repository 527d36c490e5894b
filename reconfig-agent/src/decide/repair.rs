//! The coordinator's repairs: rewinds or rebuilds what restarts cannot cure, and replaces damaged replicas one at a time.
//!
//! A damaged replica's WAL is as good as any, so it leaves by an ordinary switchover and change of voters. Nothing is built
//! or dropped while the primary is damaged: the sound data may be on any other replica.

use super::allocation::allocate;
use super::decision::{Decision, EventDraft};
use super::loss::is_down;
use super::membership::change_voters;
use super::progress::TermProgress;
use super::repair_order::is_path_sound;
use super::rewind;
use super::view::{ClusterView, ReplicaHealth};
use quorate_model::{Database, DatabaseChange, EventKind, ReplicaId};
use std::collections::BTreeSet;

/// The repairs that follow those of a replica's own node. Before a barrier, [`super::placeholders`] takes the same steps.
pub(super) fn restore_replica(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
) -> Option<Decision> {
    rewind::rewind(view, database, progress).or_else(|| rebuild_in_place(view, database))
}

/// Drops a learner that restarts have not repaired, so that its node can take the new copy.
fn rebuild_in_place(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    let asks = |replica: ReplicaId| view.report(replica).is_some_and(|report| report.details.needs_rebuild);
    let replica = database.learners().find(|r| asks(*r) && would_copy_help(view, database, *r))?;
    let keeps_commits = |voter: &&ReplicaId| {
        !is_down(view, database, **voter)
            && view.report(**voter).is_some_and(|report| report.run.is_responsive())
    };
    // Only a barrier proves that the voters have all that the learner once acknowledged (safety:cut-before-uncount).
    let keepers = database.current.voters.iter().filter(keeps_commits).count();
    let is_spare = database.previous.is_empty() && keepers >= database.current.k.max(1) as usize;
    let reason = format!("restarts have not repaired {replica}; it is dropped and rebuilt");
    let note = EventDraft::Event { kind: EventKind::ReplicaLost, reason, from: Some(replica), to: None };
    is_spare.then_some(Decision::Propose { change: DatabaseChange::DropReplica { replica }, note })
}

/// Whether the primary, the link and the replica's machine are fit for a new copy.
fn would_copy_help(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    let primary = database.current.primary;
    let Some((node, source)) = database.node_of(replica).zip(database.node_of(primary)) else { return false };
    let failed = view.troubles().failed.get(&(database.id, node));
    view.health(database, primary) == ReplicaHealth::Healthy
        && !view.map.is_damaged(database, primary)
        && !view.verdicts.is_overloaded
        && is_path_sound(view.verdicts, node, source)
        && [node, source].iter().all(|end| view.verdicts.fault(*end).is_none())
        && !is_down(view, database, replica)
        && view.disks.get(&node).is_none_or(|disk| !disk.state.is_unwritable())
        && view.map.missing_on(database.id, node).is_none()
        && failed.is_none_or(|failed| failed.may_retry(view.now_ms))
}

/// The successor of a primary that is damaged or cannot be copied, with the reason.
pub(super) fn successor(view: &ClusterView<'_>, database: &Database) -> Option<(ReplicaId, String)> {
    let primary = database.current.primary;
    let is_sound = |r: &ReplicaId| !view.map.is_damaged(database, *r) && !view.lags(*r);
    if view.map.is_damaged(database, primary) {
        let to = view.successor(database).filter(is_sound)?;
        return Some((to, format!("{primary} is to be rebuilt; a sound replica becomes the primary")));
    }
    let fails_as_source = |source: &ReplicaId| {
        database
            .copies()
            .filter_map(|r| view.report(r))
            .any(|report| report.details.failed_sources.contains(source))
    };
    if view.verdicts.is_overloaded || !fails_as_source(&primary) {
        return None;
    }
    let mut voters = view.successor(database).into_iter().chain(database.current.voters.iter().copied());
    let to = voters.find(|r| view.is_ready(database, *r) && is_sound(r) && !fails_as_source(r))?;
    Some((to, format!("two base backups have failed at {primary}; another replica becomes the primary")))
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
