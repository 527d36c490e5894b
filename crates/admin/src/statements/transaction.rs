//! Transaction control, accepted because drivers send it. Statements take effect immediately and cannot be
//! rolled back.

use super::StatementSpec;
use crate::language::cursor::TokenCursor;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, SharedStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const BEGIN: StatementSpec =
    StatementSpec::for_drivers(&["BEGIN"], |cursor| word(cursor, StatementResult::Begin));
pub const START: StatementSpec =
    StatementSpec::for_drivers(&["START", "TRANSACTION"], |cursor| word(cursor, StatementResult::Begin));
pub const COMMIT: StatementSpec =
    StatementSpec::for_drivers(&["COMMIT"], |cursor| word(cursor, StatementResult::End("COMMIT")));
pub const END: StatementSpec =
    StatementSpec::for_drivers(&["END"], |cursor| word(cursor, StatementResult::End("COMMIT")));
pub const ROLLBACK: StatementSpec =
    StatementSpec::for_drivers(&["ROLLBACK"], |cursor| word(cursor, StatementResult::End("ROLLBACK")));
pub const ABORT: StatementSpec =
    StatementSpec::for_drivers(&["ABORT"], |cursor| word(cursor, StatementResult::End("ROLLBACK")));

/// Ignores transaction modes such as `ISOLATION LEVEL`.
fn word(cursor: &mut TokenCursor<'_>, answer: StatementResult) -> Result<SharedStatement, SqlError> {
    while cursor.peek().is_some() {
        cursor.skip();
    }
    Ok(Arc::new(TransactionControl(answer)))
}

#[derive(Debug)]
struct TransactionControl(StatementResult);

impl AdminStatement for TransactionControl {
    async fn run(&self, _session: &StatementContext) -> Result<StatementResult, SqlError> {
        Ok(self.0.clone())
    }
}
