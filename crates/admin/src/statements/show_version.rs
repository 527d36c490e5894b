//! `SHOW VERSION`: this daemon's version.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SHOW", "VERSION"],
    permission: Permission::VIEWER,
    syntax: "SHOW VERSION",
    help: "shows the version of this node's daemon",
    example: "SHOW VERSION",
    parse: |_| Ok(Arc::new(ShowVersion)),
};

const COLUMNS: &[Column] = &[text("version", "The Quorate version.")];

#[derive(Debug)]
struct ShowVersion;

#[async_trait::async_trait]
impl AdminStatement for ShowVersion {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, _session: &StatementContext) -> Result<StatementResult, SqlError> {
        Ok(StatementResult::Rows {
            tag: "SHOW",
            columns: COLUMNS,
            rows: vec![vec![env!("CARGO_PKG_VERSION").into()]],
        })
    }
}
