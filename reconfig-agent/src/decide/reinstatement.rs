//! Takes back the repair of a member when an election cannot cover without it (safety:repair-before-open).

use super::decision::{Decision, EventDraft};
use super::loss::is_down;
use super::progress::TermProgress;
use super::view::ClusterView;
use quorate_model::{Database, DatabaseChange, Phase, ReplicaId, ReplicaState, RunState};

pub(super) fn next_step(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
) -> Option<Decision> {
    // A candidate that is about to reply completes the cover, and the repair can go on.
    let is_quorum_lost = matches!(database.phase, Phase::QuorumLost { .. });
    if !is_quorum_lost && !is_down(view, database, database.current.primary) {
        return None;
    }
    let change =
        database.members().into_iter().find_map(|member| reinstate(view, database, progress, member))?;
    Some(Decision::Propose { change, note: EventDraft::Nothing })
}

fn reinstate(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
    member: ReplicaId,
) -> Option<DatabaseChange> {
    let record = database.replicas.get(&member)?;
    let position = |replica: ReplicaId| progress.fences.get(&replica).and_then(|fenced| fenced.position);
    let count_again = DatabaseChange::MarkReplica { replica: member, state: ReplicaState::Up };
    if let ReplicaState::Incomplete { floor } = record.state {
        // The member has either its former WAL or a later epoch row, and the fence keeps it so
        // (safety:rewound-past-floor).
        let end = position(member)?;
        return (end == floor || end.epoch.term() > floor.epoch.term()).then_some(count_again);
    }
    let is_candidate_lost =
        matches!(database.phase, Phase::QuorumLost { .. }) && position(database.current.primary).is_none();
    if !database.is_quarantined(member) || !is_candidate_lost || is_down(view, database, member) {
        return None;
    }
    let Some(successor) = database.replicas_on(record.node).next() else { return Some(count_again) };
    // A finished copy of the candidate has every commit, so it stays.
    let is_unfinished = matches!(view.report(successor)?.run, RunState::Building | RunState::Failed(_));
    let may_go = is_unfinished && !database.members().contains(&successor);
    may_go.then_some(DatabaseChange::DropReplica { replica: successor })
}
