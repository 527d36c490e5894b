//! `SHOW HELP`: lists the statement table.

use super::{ORDERS, Spec};
use crate::admin::error::AdminError;
use crate::admin::result::{Answer, Column, text};
use crate::admin::statement::{Order, Session};
use std::sync::Arc;

pub const SPEC: Spec = Spec {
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
impl Order for ShowHelp {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, _session: &Session) -> Result<Answer, AdminError> {
        let listed = ORDERS.iter().filter(|s| !s.help.is_empty());
        let rows = listed.map(|s| vec![s.syntax.into(), s.help.into()]).collect();
        Ok(Answer::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}
