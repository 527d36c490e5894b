//! The database `pgbouncer`: this node's proxy in PgBouncer's words, so that tools made for that work unchanged. Like
//! a PgBouncer, each node tells of its own clients and obeys for them alone. Nothing here needs a majority.

mod commands;
mod connections;
mod pools;
mod stats;

pub use commands::{PAUSE, RECONNECT, RESUME};
pub use connections::{CLIENTS, SERVERS};
pub use pools::{CONFIG, DATABASES, LISTS, POOLS, VERSION};
pub use stats::{STATS, STATS_AVERAGES, STATS_TOTALS};

use crate::context::AdminContext;
use crate::result::{Column, ResultRow, StatementResult};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::SqlError;
use quorate_proxy::SessionControl;

fn session_control(session: &StatementContext) -> Result<SessionControl, SqlError> {
    session.context.session_control().ok_or_else(|| {
        SqlError::unavailable("this node does not serve clients yet").hint("Its /healthz tells why.")
    })
}

/// A `SHOW` whose rows follow from what this node knows.
#[derive(Debug)]
struct LocalShow {
    columns: &'static [Column],
    rows: fn(&dyn AdminContext, &SessionControl) -> Vec<ResultRow>,
}

#[async_trait::async_trait]
impl AdminStatement for LocalShow {
    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let rows = (self.rows)(session.context.as_ref(), &session_control(session)?);
        Ok(StatementResult::Rows { tag: "SHOW", columns: self.columns, rows })
    }
}

/// The entry of `SHOW word` in the table of statements.
macro_rules! local_show {
    ($word:literal, $help:literal, $columns:expr, $rows:expr) => {
        StatementSpec {
            words: &["SHOW", $word],
            permission: crate::permission::Permission::VIEWER,
            syntax: concat!("SHOW ", $word),
            help: $help,
            example: concat!("SHOW ", $word),
            parse: |_| Ok(std::sync::Arc::new(super::LocalShow { columns: $columns, rows: $rows })),
        }
    };
}
use local_show;
