//! `FAILPOINT`, `SHOW FAILPOINTS`: for tests of coordinator failures, on nodes with failpoints enabled.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["FAILPOINT"],
    permission: Permission::ADMIN,
    syntax: "FAILPOINT 'name' 'action'",
    // Not for operators: see `coordinator::failpoint`.
    help: "",
    example: "",
    parse: |cursor| {
        let name = cursor.public_text("the name of a point, in quotes")?;
        Ok(Arc::new(Failpoint { name, action: cursor.public_text("an action, in quotes")? }))
    },
};

#[derive(Debug)]
struct Failpoint {
    name: String,
    action: String,
}

impl AdminStatement for Failpoint {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.context.failpoint(&self.name, &self.action).map_err(SqlError::wrong_state)?;
        Ok(StatementResult::Done("FAILPOINT"))
    }
}

pub const SHOW: StatementSpec = show!("FAILPOINTS", VIEWER, COLUMNS, show_failpoints, "");

const COLUMNS: &[Column] = &[text("name", "A failpoint that this process has passed.")];

/// The points that this daemon passed.
async fn show_failpoints(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    Ok(session.context.failpoints_passed().into_iter().map(|name| vec![name.into()]).collect())
}
