//! `SHOW HELP`: lists the statement table.

use super::{STATEMENTS, StatementSpec};
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SHOW", "HELP"],
    permission: Permission::VIEWER,
    syntax: "SHOW HELP",
    help: "lists the statements",
    example: "SHOW HELP",
    parse: |_| Ok(Arc::new(ShowHelp(STATEMENTS))),
};

const COLUMNS: &[Column] = &[text("order", "The statement's syntax."), text("description", "What it does.")];

/// With psql's borders they make 100 columns.
const SYNTAX_WIDTH: usize = 42;
const HELP_WIDTH: usize = 53;

#[derive(Debug)]
pub struct ShowHelp(pub &'static [StatementSpec]);

impl AdminStatement for ShowHelp {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, _session: &StatementContext) -> Result<StatementResult, SqlError> {
        let listed = self.0.iter().filter(|s| !s.help.is_empty());
        let rows = listed
            .map(|s| vec![wrap(s.syntax, SYNTAX_WIDTH).into(), wrap(s.help, HELP_WIDTH).into()])
            .collect();
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}

/// Breaks at spaces. Further lines are indented.
fn wrap(text: &str, width: usize) -> String {
    let (mut wrapped, mut used) = (String::new(), 0);
    for word in text.split_whitespace() {
        let length = word.chars().count();
        if used > 0 {
            let fits = used + 1 + length <= width;
            wrapped += if fits { " " } else { "\n  " };
            used = if fits { used + 1 } else { 2 };
        }
        wrapped += word;
        used += length;
    }
    wrapped
}
