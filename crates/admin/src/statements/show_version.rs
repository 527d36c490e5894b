//! `SHOW VERSION`: this daemon's version.

use super::StatementSpec;
use crate::result::{Column, ResultRow, text};
use crate::statement::StatementContext;
use quorate_model::SqlError;

pub const SPEC: StatementSpec =
    show!("VERSION", VIEWER, COLUMNS, show_version, "shows the version of this node's daemon");

const COLUMNS: &[Column] = &[text("version", "The Quorate version.")];

async fn show_version(_session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    Ok(vec![vec![env!("CARGO_PKG_VERSION").into()]])
}
