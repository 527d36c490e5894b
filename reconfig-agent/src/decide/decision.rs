//! The output of the decision functions.

use super::order::{Order, What};
use super::ownership;
use super::progress::{Progress, Trigger};
use super::view::View;
use quorate_model::{Change, Database, EventKind, Operation, OperationId, OperationState, ReplicaId, Step};

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Act {
    /// Propose a change of the record, at the version that was decided against.
    Propose {
        change: Change,
        note: Note,
    },
    /// Begin a reconfiguration for this reason.
    Elect(Trigger),
    /// Send an order to a replica's node.
    Order(Order),
    /// Take over an operation that is in `attempt`.
    Claim {
        operation: OperationId,
        attempt: u32,
    },
    /// Record an operation's next step with its change of the record. The map refuses an outdated attempt
    /// (I13).
    Advance {
        operation: OperationId,
        attempt: u32,
        step: Step,
        change: Option<Change>,
        note: Note,
    },
    /// Abort an operation and roll it back.
    GiveUp {
        operation: OperationId,
        attempt: u32,
        because: String,
    },
    EndOperation {
        operation: OperationId,
        attempt: u32,
        state: OperationState,
        note: Note,
    },
}

/// The event to record with a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    Nothing,
    Event {
        kind: EventKind,
        reason: String,
        from: Option<ReplicaId>,
        to: Option<ReplicaId>,
    },
    /// The end of a reconfiguration: the event carries its trigger and the time of its steps.
    Reconfigured,
}

/// An order to the node of `replica`, unless the same order is in flight or has just failed.
pub(super) fn order(
    view: &View<'_>,
    database: &Database,
    progress: &Progress,
    replica: ReplicaId,
    what: What,
) -> Option<Act> {
    if !progress.may_send(what.kind(), replica, view.now_ms) {
        return None;
    }
    let behalf = ownership::behalf(view, database);
    Some(Act::Order(Order { database: database.id, replica, epoch: database.epoch, behalf, what }))
}

pub(super) fn end(operation: &Operation, state: OperationState, note: Note) -> Act {
    Act::EndOperation { operation: operation.id, attempt: operation.attempt, state, note }
}

pub(super) fn advance(operation: &Operation, step: Step, change: Change, note: Note) -> Act {
    Act::Advance { operation: operation.id, attempt: operation.attempt, step, change: Some(change), note }
}

/// Records the step, unless the map already has it.
pub(super) fn at(operation: Option<&Operation>, step: Step) -> Option<Act> {
    let operation = operation.filter(|o| o.step != step)?;
    let (id, attempt) = (operation.id, operation.attempt);
    Some(Act::Advance { operation: id, attempt, step, change: None, note: Note::Nothing })
}
