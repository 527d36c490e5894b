//! Brings back a replica whose WAL diverges from the history.
//!
//! It is rewound once; failing that, it is dropped and rebuilt under a new id. The map holds the progress, so
//! the coordinator may change at any point:
//!
//! 1. The primary is prepared as the source ([`OrderAction::PrepareSource`]).
//! 2. The replica is marked `Incomplete { floor }`. Its node now rewinds it, and its fence replies do not
//!    count (safety:rewound-past-floor).
//! 3. Once past its floor, it is marked `Up` and counts as before.
//!
//! After step 2 the node reports any error, including an interrupted rewind, as `Failed`. Only the rewind of a
//! member is undone instead, and the node asks for a rebuild after the second failure.
//!
//! The floor is compared as in an election, epoch first (safety:epoch-before-lsn). A WAL with the current
//! term's epoch row holds everything acknowledged before that row, however long the discarded WAL was.

use super::decision::{Decision, EventDraft, order};
use super::order::OrderAction;
use super::progress::TermProgress;
use super::view::{ClusterView, ReplicaHealth};
use quorate_model::{
    Database, DatabaseChange, EventKind, HistoryEntry, InstanceRole, Position, ReplicaId, ReplicaState,
    RunState, position,
};

/// Whether a divergent replica is in no configuration and has a known fork point.
pub fn can_be_rewound(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> bool {
    floor(view, database, replica).is_some()
}

pub(super) fn floor(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> Option<Position> {
    floor_in(view, &database.lineage, replica).filter(|_| !database.members().contains(&replica))
}

/// The end of a divergent replica's WAL, if `history` shows where it has forked.
pub(super) fn floor_in(
    view: &ClusterView<'_>,
    history: &[HistoryEntry],
    replica: ReplicaId,
) -> Option<Position> {
    let report = view.report(replica).filter(|r| r.run == RunState::Divergent && !r.details.needs_rebuild)?;
    report.position.filter(|end| position::fork(history, end).is_some())
}

/// Steps 1 and 2, or `None` if the replica's node has all that it needs.
pub(super) fn begin(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
    replica: ReplicaId,
    floor: Position,
) -> Option<Decision> {
    if !progress.source_ready {
        return order(view, database, progress, database.current.primary, OrderAction::PrepareSource);
    }
    if database.is_barred(replica) {
        return None;
    }
    let reason = match view.health(database, replica) {
        ReplicaHealth::Unhealthy { reason, .. } => format!("{reason}; it is rewound from {}", floor.lsn),
        _ => format!("{replica} is rewound from {}", floor.lsn),
    };
    Some(Decision::Propose {
        change: DatabaseChange::MarkReplica { replica, state: ReplicaState::Incomplete { floor } },
        note: EventDraft::Event { kind: EventKind::ReplicaLost, reason, from: Some(replica), to: None },
    })
}

/// Whether an incomplete replica follows the present primary, on the recorded history, past its floor.
pub fn is_past_floor(
    view: &ClusterView<'_>,
    database: &Database,
    replica: ReplicaId,
    floor: Position,
) -> bool {
    is_past_floor_in(view, database, &database.lineage, replica, floor)
}

/// Step 3 under a primary whose `history` is not recorded yet.
pub(super) fn finish(
    view: &ClusterView<'_>,
    database: &Database,
    history: &[HistoryEntry],
) -> Option<Decision> {
    let (&replica, _) = database.replicas.iter().find(|(id, replica)| match replica.state {
        ReplicaState::Incomplete { floor } => is_past_floor_in(view, database, history, **id, floor),
        _ => false,
    })?;
    let reason = format!("{replica} was rewound and is past its floor");
    Some(Decision::Propose {
        change: DatabaseChange::MarkReplica { replica, state: ReplicaState::Up },
        note: EventDraft::Event { kind: EventKind::ReplicaBuilt, reason, from: None, to: Some(replica) },
    })
}

fn is_past_floor_in(
    view: &ClusterView<'_>,
    database: &Database,
    history: &[HistoryEntry],
    replica: ReplicaId,
    floor: Position,
) -> bool {
    view.instance_health(database, replica) == ReplicaHealth::Healthy
        && view.report(replica).is_some_and(|r| {
            r.role == InstanceRole::Standby
                && r.streaming.is_some_and(|term| term.same_term(database.epoch))
                && r.position.is_some_and(|p| {
                    p.epoch.same_term(database.epoch)
                        && p.rank() >= floor.rank()
                        && position::relate(history, &p) == position::Relation::Prefix
                })
        })
}
