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
use crate::result::ResultRow;
use crate::statement::StatementContext;
use quorate_model::SqlError;
use quorate_proxy::SessionControl;

fn session_control(session: &StatementContext) -> Result<SessionControl, SqlError> {
    session.context.session_control().ok_or_else(|| {
        SqlError::unavailable("this node does not serve clients yet").hint("Its /healthz tells why.")
    })
}

/// A `SHOW` whose rows follow from what this node knows.
macro_rules! local_show {
    ($word:literal, $help:literal, $columns:expr, $rows:expr) => {
        show!($word, VIEWER, $columns, |session| super::local_rows(session, $rows), $help)
    };
}

async fn local_rows(
    session: &StatementContext,
    rows: fn(&dyn AdminContext, &SessionControl) -> Vec<ResultRow>,
) -> Result<Vec<ResultRow>, SqlError> {
    Ok(rows(session.context.as_ref(), &session_control(session)?))
}
use local_show;
