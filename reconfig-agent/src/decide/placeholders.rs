//! A primary was elected and none of its voters can acknowledge the barrier: the voters are only placeholders. They are
//! replaced by new replicas, or given up by a forced recovery.

use super::decision::{Decision, EventDraft};
use super::loss::{has_failed, is_abandoned, is_divergent, is_down, is_lost_for_good};
use super::progress::{TermProgress, Trigger};
use super::view::{ClusterView, ReplicaHealth};
use super::{allocation, recovery};
use quorate_model::{Configuration, Database, DatabaseChange, EventKind, ReplicaId, RunState};

/// Builds a learner while no voter of the new configuration responds. The barrier waits until a voter returns
/// or another election makes the learner a voter.
pub(super) fn replace(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> Vec<Decision> {
    let candidate = database.current.primary;
    let live = |r: &ReplicaId| {
        view.health(database, *r) == ReplicaHealth::Healthy && !progress.divergent.contains(r)
    };
    let waited = view.now_ms.saturating_sub(progress.entered_ms);
    if database.current.voters.iter().any(live) || waited < view.timers.shrink_after {
        return Vec::new();
    }
    let learners: Vec<ReplicaId> = database.copies().filter(|r| !database.current.contains(*r)).collect();
    if let Some(ready) = learners.iter().find(|r| view.is_ready(database, **r)) {
        return vec![Decision::Elect(Trigger::new(
            format!("{ready} was built to replace the voters of {candidate}"),
            view.me,
            candidate,
        ))];
    }
    let answers = |r: &ReplicaId| {
        !is_down(view, database, *r) && view.report(*r).is_some_and(|x| x.run.is_responsive())
    };
    if !database.current.voters.iter().any(answers)
        && let Some(act) = recovery::recover_from_promoting(view, database)
    {
        return vec![act];
    }
    // A divergent, barred or failed replica cannot become a voter in this term.
    let is_lost = |r: ReplicaId| {
        progress.divergent.contains(&r) || database.is_barred(r) || view.is_failed_or_divergent(r)
    };
    let is_stuck = |r: ReplicaId| {
        view.report(r).is_none_or(|x| x.run != RunState::Building) && is_lost_for_good(view, database, r)
    };
    let building = learners.iter().any(|r| !is_lost(*r) && !is_down(view, database, *r) && !is_stuck(*r));
    // A reboot is cheaper than a base backup, but it does not repair a divergent replica.
    let may_return =
        database.copies().any(|r| r != candidate && !is_lost(r) && !is_abandoned(view, database, r));
    if building
        || may_return && waited.min(view.since_progress(database.members())) < view.timers.replace_after
    {
        return Vec::new();
    }
    // If every node holds a replica, a lost one is dropped. A failed member answers no fence, so no cover
    // needs it.
    let members = database.members();
    let droppable =
        || learners.iter().copied().find(|r| is_lost(*r) && (!members.contains(r) || has_failed(view, *r)));
    allocation::allocate(view, database)
        .or_else(|| Some(drop_lost(droppable().or_else(|| redundant_copy(database, progress, &learners))?)))
        .or_else(|| drop_redundant_voter(view, database, progress))
        .or_else(|| release_failed(view, database, progress))
        .or_else(|| allocation::allocate_second(view, database))
        .into_iter()
        .collect()
}

/// The least advanced replica that cannot follow, if another such replica is at least as advanced.
///
/// It can be dropped, because every WAL of equal or higher rank holds all that it acknowledged. Within one
/// term the higher WAL is the longer one; across terms, the later primary was elected by a cover of the
/// earlier term. The most advanced one stays until the barrier, so each acknowledged commit remains on a
/// replica besides the candidate.
fn redundant_copy(database: &Database, progress: &TermProgress, among: &[ReplicaId]) -> Option<ReplicaId> {
    let rank = |r: ReplicaId| {
        let known = progress.divergent.contains(&r) && !database.is_barred(r);
        Some((progress.fences.get(&r).filter(|_| known)?.position?.rank(), r))
    };
    let highest = database.copies().filter_map(rank).max()?;
    among.iter().filter_map(|r| rank(*r)).filter(|lower| *lower < highest).min().map(|(_, r)| r)
}

/// Starts an election if no replica can be dropped because all are voters that cannot follow. The election
/// keeps only the most advanced of them.
fn drop_redundant_voter(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
) -> Option<Decision> {
    let voters: Vec<ReplicaId> = database.current.voters.iter().copied().collect();
    let known = voters.iter().all(|r| progress.divergent.contains(r) && is_divergent(view, *r));
    let spare = redundant_copy(database, progress, &voters).filter(|_| known)?;
    let reason = format!("{spare} cannot follow, and its node is wanted for a copy that can");
    Some(Decision::Elect(Trigger::new(reason, view.me, database.current.primary)))
}

/// A failed voter occupies a node that could take a new replica. An election names another placeholder, after which the
/// failed one can be dropped.
fn release_failed(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> Option<Decision> {
    let Configuration { primary, voters, .. } = &database.current;
    let failed = voters.iter().find(|r| has_failed(view, **r))?;
    let members = database.members();
    // Without a better placeholder the election would give the same result, again and again.
    let is_better = |r: ReplicaId| {
        !view.is_failed_or_divergent(r) || (is_divergent(view, r) && has_position(progress, r))
    };
    let helps =
        voters.len() > 1 || database.copies().any(|r| r != *primary && members.contains(&r) && is_better(r));
    let reason = format!("{failed} has failed, and its node is needed for a new replica");
    helps.then(|| Decision::Elect(Trigger::new(reason, view.me, *primary)))
}

/// Whether an election found only placeholders and an operator has ordered to go on without them.
pub(super) fn are_given_up(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
    elected: &Configuration,
) -> bool {
    recovery::may_recover_alone(view, database, elected)
        && elected.voters.iter().all(|r| !has_position(progress, *r) || view.is_failed_or_divergent(*r))
}

fn has_position(progress: &TermProgress, replica: ReplicaId) -> bool {
    progress.fences.get(&replica).is_some_and(|fenced| fenced.position.is_some())
}

fn drop_lost(replica: ReplicaId) -> Decision {
    Decision::Propose {
        change: DatabaseChange::DropReplica { replica },
        note: EventDraft::Event {
            kind: EventKind::ReplicaLost,
            reason: format!("{replica} cannot follow this primary; it makes room for a copy that can"),
            from: Some(replica),
            to: None,
        },
    }
}
