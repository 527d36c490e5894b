//! Puts idle databases to sleep, and wakes them.
//!
//! Sleep is a switchover whose election waits until the database is needed. To the replicas it is a restart of all, so
//! fence, cover and barrier protect a wake like any other election.

use super::decision::{Decision, EventDraft, order};
use super::free_nodes::possible_node;
use super::loss::is_abandoned;
use super::order::{OrderAction, OrderKind};
use super::progress::{ElectionCause, TermProgress, Trigger};
use super::view::ClusterView;
use quorate_model::sleep::WakeCause;
use quorate_model::{Database, DatabaseChange, ReplicaId, ReplicaState};
use std::collections::BTreeSet;

fn propose(change: DatabaseChange) -> Decision {
    Decision::Propose { change, note: EventDraft::Nothing }
}

fn elect(view: &ClusterView<'_>, database: &Database) -> Decision {
    Decision::Elect(Trigger::new(ElectionCause::Wake.encode().to_owned(), view.me, database.current.primary))
}

/// Whether the replica's node is down or fails its verdict.
fn is_out(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    database.node_of(replica).is_some_and(|node| !view.is_usable(node))
}

/// Whether running instances could give the database a copy that it lacks. A node that is away for a moment wakes nothing.
fn can_be_repaired(view: &ClusterView<'_>, database: &Database) -> bool {
    let is_behind = |id: ReplicaId| {
        let replica = &database.replicas[&id];
        let has_answered = view.disks.contains_key(&replica.node) && !is_out(view, database, id);
        view.is_failed_or_divergent(id)
            || has_answered && (!database.current.contains(id) || replica.state != ReplicaState::Up)
    };
    let is_lost = |id: &ReplicaId| {
        let node = database.replicas[id].node;
        view.down
            .get(&node)
            .is_some_and(|down| view.now_ms.saturating_sub(down.since_ms) >= view.timers.replace_after)
            && !view.map.is_waited_for(node, view.unix_ms)
            && !view.is_cut_off(database, *id)
    };
    if database.copies().any(|id| is_behind(id) || is_abandoned(view, database, id)) {
        return true;
    }
    let kept = BTreeSet::from_iter(
        database.copies().filter(|id| !is_lost(id)).filter_map(|id| database.node_of(id)),
    );
    kept.len() < database.copies as usize && possible_node(view, database, &kept).is_some()
}

/// Stable, with nothing else to do: takes the primary's offer once every replica that can has all its WAL.
pub(super) fn begin(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    let primary = database.current.primary;
    let offer = view.report(primary).filter(|report| report.is_healthy())?.details.sleep_offer?;
    let has_all = |id: ReplicaId| {
        view.is_ready(database, id) && view.report(id).is_some_and(|report| report.flush_lsn >= offer.end)
    };
    let may_sleep = database.current.voters.iter().all(|voter| has_all(*voter))
        && !database.is_read_only()
        && !is_out(view, database, primary)
        && database.learners().all(|id| is_out(view, database, id))
        && !can_be_repaired(view, database)
        && view.map.work_before_sleep(database, view.unix_ms).is_none();
    may_sleep.then(|| propose(DatabaseChange::Switch { coordinator: view.me, to: Some(primary) }))
}

/// Any failure leads to an election, which opens the primary again if it still runs.
pub(super) fn falling_asleep(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
) -> Option<Decision> {
    let primary = database.current.primary;
    if let Some(offer) = progress.slept {
        return Some(propose(DatabaseChange::Sleep { offer, now_ms: view.unix_ms }));
    }
    let has_failed = progress.failures_of(OrderKind::Retire, primary) > 0 || is_out(view, database, primary);
    if has_failed || database.phase.coordinator() != Some(view.me) {
        return Some(elect(view, database));
    }
    order(view, database, progress, primary, OrderAction::Sleep)
}

/// Clients wake a database through their own nodes. This is for all else that needs it.
pub(super) fn asleep(view: &ClusterView<'_>, database: &Database) -> Option<Decision> {
    let (map, now_ms) = (view.map, view.unix_ms);
    let cause = map.pending_work(database, now_ms).map(|(cause, _)| cause);
    let cause = cause.or_else(|| can_be_repaired(view, database).then_some(WakeCause::Repair));
    let cause = cause.or_else(|| map.is_routine_due(database, now_ms).then_some(WakeCause::Routine))?;
    Some(propose(DatabaseChange::Wake { cause, now_ms }))
}

/// The election begins when the replicas can tell their positions, so that no fence has to be repeated.
pub(super) fn waking(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
) -> Option<Decision> {
    let runs = |id: ReplicaId| view.report(id).is_some_and(|report| report.run.is_responsive());
    let is_awaited =
        |id: ReplicaId| !runs(id) && !is_out(view, database, id) && !view.is_failed_or_divergent(id);
    let current = &database.current;
    let can_commit =
        runs(current.primary) && current.voters.iter().filter(|id| runs(**id)).count() >= current.k as usize;
    let patience = if can_commit {
        view.timers.report_stale
    } else {
        view.timers.restart_patience + view.overload_patience()
    };
    let waited = view.now_ms.saturating_sub(progress.entered_ms);
    let is_over = waited.min(view.since_progress(current.members())) >= patience;
    (is_over || !current.members().any(is_awaited)).then(|| elect(view, database))
}
