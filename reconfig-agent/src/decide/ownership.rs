//! Finds a database's running operation and whether this coordinator owns it.

use super::order::OperationAttempt;
use super::view::ClusterView;
use quorate_model::{Database, Operation};

/// Which coordinator owns a database's operation.
pub(super) enum Ownership<'a> {
    Nothing,
    /// This coordinator has not claimed it.
    Unclaimed,
    Owned(&'a Operation),
}

pub(super) fn running<'a>(view: &'a ClusterView<'_>, database: &Database) -> Option<&'a Operation> {
    view.map.operations.get(&database.operation?).filter(|o| !o.state.is_over())
}

pub(super) fn ownership_of<'a>(view: &'a ClusterView<'_>, database: &Database) -> Ownership<'a> {
    match running(view, database) {
        None => Ownership::Nothing,
        Some(o)
            if o.owner == Some(view.me) && view.claims.get(&o.id).is_some_and(|c| c.attempt == o.attempt) =>
        {
            Ownership::Owned(o)
        }
        Some(_) => Ownership::Unclaimed,
    }
}

pub(super) fn owned_operation<'a>(view: &'a ClusterView<'_>, database: &Database) -> Option<&'a Operation> {
    match ownership_of(view, database) {
        Ownership::Owned(operation) => Some(operation),
        Ownership::Nothing | Ownership::Unclaimed => None,
    }
}

/// The attempt that orders carry while this coordinator runs an operation.
pub(super) fn current_attempt(view: &ClusterView<'_>, database: &Database) -> Option<OperationAttempt> {
    owned_operation(view, database).map(|o| OperationAttempt { operation: o.id, attempt: o.attempt })
}

/// Milliseconds since this coordinator claimed the operation. Each takeover restarts this time; the number of
/// attempts limits the total.
pub(super) fn held_for(view: &ClusterView<'_>, operation: &Operation) -> u64 {
    view.claims.get(&operation.id).map_or(0, |claim| view.now_ms.saturating_sub(claim.since_ms))
}
