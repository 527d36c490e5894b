//! Finds a database's running operation and whether this coordinator owns it.

use super::order::Behalf;
use super::view::View;
use quorate_model::{Database, Operation};

/// Which coordinator owns a database's operation.
pub(super) enum UnderWay<'a> {
    Nothing,
    /// This coordinator has not claimed it.
    Elsewhere,
    Mine(&'a Operation),
}

pub(super) fn running<'a>(view: &'a View<'_>, database: &Database) -> Option<&'a Operation> {
    view.map.operations.get(&database.operation?).filter(|o| !o.state.is_over())
}

pub(super) fn under_way<'a>(view: &'a View<'_>, database: &Database) -> UnderWay<'a> {
    match running(view, database) {
        None => UnderWay::Nothing,
        Some(o)
            if o.owner == Some(view.me) && view.claims.get(&o.id).is_some_and(|c| c.attempt == o.attempt) =>
        {
            UnderWay::Mine(o)
        }
        Some(_) => UnderWay::Elsewhere,
    }
}

pub(super) fn mine<'a>(view: &'a View<'_>, database: &Database) -> Option<&'a Operation> {
    match under_way(view, database) {
        UnderWay::Mine(operation) => Some(operation),
        UnderWay::Nothing | UnderWay::Elsewhere => None,
    }
}

/// The attempt that orders carry while this coordinator runs an operation.
pub(super) fn behalf(view: &View<'_>, database: &Database) -> Option<Behalf> {
    mine(view, database).map(|o| Behalf { operation: o.id, attempt: o.attempt })
}

/// Milliseconds since this coordinator claimed the operation. Each takeover restarts this time; the number of
/// attempts limits the total.
pub(super) fn held_for(view: &View<'_>, operation: &Operation) -> u64 {
    view.claims.get(&operation.id).map_or(0, |claim| view.now_ms.saturating_sub(claim.since_ms))
}
