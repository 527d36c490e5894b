//! Classifies unavailable replicas, from briefly down to beyond repair.

use super::view::{ClusterView, ReplicaHealth};
use super::{free_nodes, rewind};
use quorate_model::{Database, NodeFault, ReplicaId, ReplicaState, RunState};

/// A stored mark counts once this coordinator has itself seen the loss for this fraction of `replace_after`.
const WITNESSED_DIVISOR: u64 = 5;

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
    // A verdict has taken its own time.
    let has_lasted = view.node_fault(database, replica).is_some()
        || view.unhealthy_for(database, replica) >= view.timers.shrink_after;
    has_lasted && matches!(view.health(database, replica), ReplicaHealth::Unhealthy { .. })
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
            && !view.is_cut_off(database, replica)
            && view.unhealthy_for(database, replica).min(view.since_progress([replica]))
                >= view.timers.replace_after)
}

/// Whether the replica and its primary are the two ends of a cut.
pub(super) fn is_cut_from_primary(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    let Some((node, source)) = database.node_of(replica).zip(database.node_of(database.current.primary))
    else {
        return false;
    };
    view.verdicts.fault(node) == Some(NodeFault::Cut { peer: source })
        || view.verdicts.fault(source) == Some(NodeFault::Cut { peer: node })
}

/// Whether the fault lies with the replica's node or link, and a new replica would be no better off.
fn is_worth_keeping(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    if view.is_cut_off(database, replica) {
        // Two replicas at the ends of a cut can commit only with a third.
        return !is_cut_from_primary(view, database, replica)
            || database.copies > 2
            || database.is_following();
    }
    if view.node_fault(database, replica).is_none() || database.copies().count() > database.copies as usize {
        return false;
    }
    let other_nodes =
        database.copies().filter(|r| *r != replica).filter_map(|r| database.node_of(r)).collect();
    free_nodes::possible_node(view, database, &other_nodes).is_none()
}

/// Whether a replica is beyond repair or has been unavailable for too long.
pub(super) fn needs_replacement(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    let run = view.report(replica).map(|r| &r.run);
    match run {
        Some(RunState::Failed(_)) => return true,
        _ if is_abandoned(view, database, replica) => return true,
        Some(RunState::Divergent) if !rewind::can_be_rewound(view, database, replica) => return true,
        _ if is_worth_keeping(view, database, replica) => return false,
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
            // Before this daemon started, the whole cluster may have been down.
            let down_for = view.unix_ms.saturating_sub(since_ms).min(view.now_ms);
            let is_witnessed =
                view.unhealthy_for(database, replica) >= view.timers.replace_after / WITNESSED_DIVISOR;
            lost(view, database, replica) && is_witnessed && down_for >= view.timers.replace_after
        }
        _ => false,
    }
}
