//! The coordinator's decisions, as pure functions.
//!
//! [`next`] takes a database's record, the reports of its replicas and the progress of earlier orders, and
//! returns what to do now. It uses no I/O, clock or randomness, so the daemon, the simulator and the model
//! checker share it.
//!
//! Each change is proposed against the version that it was decided from (R4), and each order names that
//! record's epoch.

pub mod election;
pub mod explain;
pub mod operate;
pub mod order;
mod placeholders;
pub mod reconfigure;
pub mod replay;
pub mod returning;
pub mod rollout;
pub mod settle;
pub mod timers;
pub mod view;

pub use order::{Behalf, Failure, Fenced, Order, OrderKind, Promoted, Reply, What};
pub use timers::Timers;
pub use view::{Claim, Health, Heard, NodeDown, Progress, Trigger, View};

#[cfg(test)]
mod tests;

use quorate_model::{Change, Database, EventKind, OperationId, OperationState, Phase, ReplicaId, Step};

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

/// What to do now for this database. Nothing is decided twice: orders under way are in `progress`, and a proposal
/// that was accepted changes the record.
pub fn next(view: &View<'_>, database: &Database, progress: &Progress) -> Vec<Act> {
    if let Some(act) = operate::give_up(view, database) {
        return vec![act];
    }
    let mut acts = in_phase(view, database, progress);
    acts.extend(operate::claim(view, database));
    acts
}

fn in_phase(view: &View<'_>, database: &Database, progress: &Progress) -> Vec<Act> {
    match &database.phase {
        Phase::Creating => operate::creating(view, database, progress),
        Phase::Dropping => operate::dropping(view, database),
        Phase::Stable => settle::stable(view, database, progress),
        Phase::Joint => settle::joint(view, database, progress),
        Phase::Electing { .. } | Phase::QuorumLost { .. } => reconfigure::electing(view, database, progress),
        Phase::Promoting { .. } => reconfigure::promoting(view, database, progress),
        Phase::Switching { .. } => reconfigure::switching(view, database, progress),
    }
}

/// An order to the node of `replica`, unless the same order is in flight or has just failed.
fn order(
    view: &View<'_>,
    database: &Database,
    progress: &Progress,
    replica: ReplicaId,
    what: What,
) -> Option<Act> {
    if !progress.may_send(what.kind(), replica, view.now_ms) {
        return None;
    }
    let behalf = operate::behalf(view, database);
    Some(Act::Order(Order { database: database.id, replica, epoch: database.epoch, behalf, what }))
}
