//! A `SHOW` without arguments is a function that returns its rows.

use crate::result::{Column, ResultRow, StatementResult};
use crate::statement::{AdminStatement, StatementContext};
use futures::future::BoxFuture;
use quorate_model::SqlError;

type PendingRows<'a> = BoxFuture<'a, Result<Vec<ResultRow>, SqlError>>;

#[derive(Debug)]
pub struct ShowRows {
    pub columns: &'static [Column],
    pub rows: fn(&StatementContext) -> PendingRows<'_>,
}

impl AdminStatement for ShowRows {
    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        Ok(StatementResult::Rows { tag: "SHOW", columns: self.columns, rows: (self.rows)(session).await? })
    }
}

/// The spec of `SHOW word`.
macro_rules! show {
    ($word:literal, $permission:ident, $columns:expr, $rows:expr, $help:literal $(,)?) => {
        $crate::statements::StatementSpec {
            words: &["SHOW", $word],
            permission: $crate::permission::Permission::$permission,
            syntax: concat!("SHOW ", $word),
            help: $help,
            example: concat!("SHOW ", $word),
            parse: |_| {
                let statement = $crate::statements::report::ShowRows {
                    columns: $columns,
                    rows: |session| Box::pin($rows(session)),
                };
                Ok(std::sync::Arc::new(statement))
            },
        }
    };
}
