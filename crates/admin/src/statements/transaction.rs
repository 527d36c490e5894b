//! Transaction control, accepted because drivers send it. Statements take effect immediately and cannot be
//! rolled back.

use super::StatementSpec;
use crate::language::cursor::TokenCursor;
use crate::result::{Column, StatementResult};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

const fn spec(words: &'static [&'static str], parse: Parse) -> StatementSpec {
    StatementSpec { words, syntax: words[0], help: "", example: "", parse }
}

type Parse = fn(&mut TokenCursor<'_>) -> Result<Arc<dyn AdminStatement>, SqlError>;

pub const BEGIN: StatementSpec = spec(&["BEGIN"], |cursor| word(cursor, StatementResult::Begin));
pub const START: StatementSpec =
    spec(&["START", "TRANSACTION"], |cursor| word(cursor, StatementResult::Begin));
pub const COMMIT: StatementSpec = spec(&["COMMIT"], |cursor| word(cursor, StatementResult::End("COMMIT")));
pub const END: StatementSpec = spec(&["END"], |cursor| word(cursor, StatementResult::End("COMMIT")));
pub const ROLLBACK: StatementSpec =
    spec(&["ROLLBACK"], |cursor| word(cursor, StatementResult::End("ROLLBACK")));
pub const ABORT: StatementSpec = spec(&["ABORT"], |cursor| word(cursor, StatementResult::End("ROLLBACK")));

/// Ignores transaction modes such as `ISOLATION LEVEL`.
fn word(cursor: &mut TokenCursor<'_>, answer: StatementResult) -> Result<Arc<dyn AdminStatement>, SqlError> {
    while cursor.peek().is_some() {
        cursor.skip();
    }
    Ok(Arc::new(TransactionControl(answer)))
}

#[derive(Debug)]
struct TransactionControl(StatementResult);

#[async_trait::async_trait]
impl AdminStatement for TransactionControl {
    fn columns(&self) -> &'static [Column] {
        &[]
    }

    async fn run(&self, _session: &StatementContext) -> Result<StatementResult, SqlError> {
        Ok(self.0.clone())
    }
}
