//! Classifies unavailable replicas, from briefly down to beyond repair.

use super::rewind;
use super::view::{ClusterView, ReplicaHealth};
use quorate_model::{Database, ReplicaId, ReplicaState, RunState};

pub(super) fn is_down(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    database.node_of(replica).is_some_and(|n| view.down.contains_key(&n))
}

/// Whether a replica reports that its WAL diverges from the history.
pub(super) fn is_divergent(view: &ClusterView<'_>, replica: ReplicaId) -> bool {
    view.report(replica).is_some_and(|report| report.run == RunState::Divergent)
}

pub(super) fn has_failed(view: &ClusterView<'_>, replica: ReplicaId) -> bool {
    view.report(replica).is_some_and(|report| matches!(report.run, RunState::Failed(_)))
}

pub(super) fn lost(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    matches!(view.health(database, replica), ReplicaHealth::Unhealthy { .. })
        && view.unhealthy_for(database, replica) >= view.timers.shrink_after
}

/// Whether a replica is lost with a node that an operator is removing. Nobody waits for its return.
pub(super) fn is_abandoned(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    database.node_of(replica).is_some_and(|node| view.map.is_leaving(node))
        && is_down(view, database, replica)
        && lost(view, database, replica)
}

/// Whether a replica is on a node that was drained for a restart, and commits go on without it.
fn is_waited_for(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    database.node_of(replica).is_some_and(|node| view.map.is_waited_for(node, view.unix_ms))
        && (database.is_following() || !database.current.voters.iter().all(|r| lost(view, database, *r)))
}

/// Whether a replica's data is unusable, or it has been unavailable for longer than a reboot takes.
pub(super) fn is_lost_for_good(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    view.is_failed_or_divergent(replica)
        || is_abandoned(view, database, replica)
        || (lost(view, database, replica)
            && view.unhealthy_for(database, replica).min(view.since_progress([replica]))
                >= view.timers.replace_after)
}

/// Whether a replica is beyond repair or has been unavailable for too long.
pub(super) fn needs_replacement(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    let run = view.report(replica).map(|r| &r.run);
    match run {
        Some(RunState::Failed(_)) => return true,
        _ if is_abandoned(view, database, replica) => return true,
        Some(RunState::Divergent) if !rewind::can_be_rewound(view, database, replica) => return true,
        // Commits are blocked, so there is no time to wait for an operator to free disk space.
        Some(RunState::Impaired(_)) if database.current.voters.iter().all(|r| lost(view, database, *r)) => {
            return lost(view, database, replica);
        }
        _ if is_waited_for(view, database, replica) => return false,
        _ if view.since_progress([replica]) < view.timers.replace_after => return false,
        _ => {}
    }
    match database.replicas.get(&replica).map(|r| r.state) {
        Some(ReplicaState::Incomplete { .. }) => {
            run != Some(&RunState::Rewinding)
                && lost(view, database, replica)
                && view.unhealthy_for(database, replica) >= view.timers.replace_after
        }
        Some(ReplicaState::Down { since_ms }) => {
            lost(view, database, replica)
                && view.unix_ms.saturating_sub(since_ms) >= view.timers.replace_after
        }
        _ => false,
    }
}
