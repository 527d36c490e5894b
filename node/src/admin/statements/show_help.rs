//! `SHOW HELP`: lists the statement table.

use super::{STATEMENTS, StatementSpec};
use crate::admin::error::AdminError;
use crate::admin::result::{Column, StatementResult, text};
use crate::admin::statement::{AdminStatement, StatementContext};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SHOW", "HELP"],
    syntax: "SHOW HELP",
    help: "lists the statements",
    example: "SHOW HELP",
    parse: |_| Ok(Arc::new(ShowHelp)),
};

const COLUMNS: &[Column] = &[text("order", "The statement's syntax."), text("description", "What it does.")];

#[derive(Debug)]
struct ShowHelp;

#[async_trait::async_trait]
impl AdminStatement for ShowHelp {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, _session: &StatementContext) -> Result<StatementResult, AdminError> {
        let listed = STATEMENTS.iter().filter(|s| !s.help.is_empty());
        let rows = listed.map(|s| vec![s.syntax.into(), s.help.into()]).collect();
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}
