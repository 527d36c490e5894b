//! `SHOW VERSION`: this daemon's version.

use super::Spec;
use crate::admin::error::AdminError;
use crate::admin::result::{Answer, Column, text};
use crate::admin::statement::{Order, Session};
use std::sync::Arc;

pub const SPEC: Spec = Spec {
    words: &["SHOW", "VERSION"],
    syntax: "SHOW VERSION",
    help: "shows the version of this node's daemon",
    example: "SHOW VERSION",
    parse: |_| Ok(Arc::new(ShowVersion)),
};

const COLUMNS: &[Column] = &[text("version", "The Quorate version.")];

#[derive(Debug)]
struct ShowVersion;

#[async_trait::async_trait]
impl Order for ShowVersion {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, _session: &Session) -> Result<Answer, AdminError> {
        Ok(Answer::Rows { tag: "SHOW", columns: COLUMNS, rows: vec![vec![crate::VERSION.into()]] })
    }
}
