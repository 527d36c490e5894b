//! `SUSPECT NODE`: injects a suspicion, to check that a false alarm is brief and ends no session.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{SqlError, lookup};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SUSPECT", "NODE"],
    permission: Permission::OPERATOR,
    syntax: "SUSPECT NODE node",
    help: "treats a node as suspected, as a diagnostic: its healthy primaries are fenced and elected again",
    example: "SUSPECT NODE n2",
    parse: |cursor| Ok(Arc::new(SuspectNode { name: cursor.name("the name of a node")? })),
};

#[derive(Debug)]
struct SuspectNode {
    name: String,
}

impl AdminStatement for SuspectNode {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let node = lookup::node(&session.context.map(), &self.name)?.id;
        tracing::info!(user = %session.user, %node, "suspected by an operator");
        session.context.suspect(node).await?;
        Ok(StatementResult::Done("SUSPECT NODE"))
    }
}
