//! The output of the decision functions.

use super::order::{Order, OrderAction};
use super::ownership;
use super::progress::{TermProgress, Trigger};
use super::view::ClusterView;
use quorate_model::{
    Database, DatabaseChange, EventKind, Operation, OperationId, OperationState, OperationStep, ReplicaId,
};

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Propose a change of the record, at the version that was decided against.
    Propose {
        change: DatabaseChange,
        note: EventDraft,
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
    /// (safety:steps-once).
    Advance {
        operation: OperationId,
        attempt: u32,
        step: OperationStep,
        change: Option<DatabaseChange>,
        note: EventDraft,
    },
    /// Abort an operation and roll it back.
    Abort {
        operation: OperationId,
        attempt: u32,
        because: String,
    },
    EndOperation {
        operation: OperationId,
        attempt: u32,
        state: OperationState,
        note: EventDraft,
    },
}

/// The event to record with a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventDraft {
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
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
    replica: ReplicaId,
    action: OrderAction,
) -> Option<Decision> {
    if !progress.may_send(action.kind(), replica, view.now_ms) {
        return None;
    }
    let on_behalf_of = ownership::current_attempt(view, database);
    Some(Decision::Order(Order {
        database: database.id,
        replica,
        epoch: database.epoch,
        on_behalf_of,
        action,
    }))
}

pub(super) fn end_operation(operation: &Operation, state: OperationState, note: EventDraft) -> Decision {
    Decision::EndOperation { operation: operation.id, attempt: operation.attempt, state, note }
}

pub(super) fn advance(
    operation: &Operation,
    step: OperationStep,
    change: DatabaseChange,
    note: EventDraft,
) -> Decision {
    Decision::Advance {
        operation: operation.id,
        attempt: operation.attempt,
        step,
        change: Some(change),
        note,
    }
}

/// Records the step, unless the map already has it.
pub(super) fn record_step(operation: Option<&Operation>, step: OperationStep) -> Option<Decision> {
    let operation = operation.filter(|o| o.step != step)?;
    let (id, attempt) = (operation.id, operation.attempt);
    Some(Decision::Advance { operation: id, attempt, step, change: None, note: EventDraft::Nothing })
}
