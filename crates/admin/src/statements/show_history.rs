//! `SHOW HISTORY`: a database's last hour. It needs no majority.

use super::StatementSpec;
use crate::fleet::inspect_nodes;
use crate::history::{PERIOD_MS, merge};
use crate::inspection::InspectHistory;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, float, int, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::timestamp::iso8601;
use quorate_model::{DatabaseName, SqlError, lookup};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SHOW", "HISTORY"],
    permission: Permission::VIEWER,
    syntax: "SHOW HISTORY s.d",
    help: "lists a database's activity in the last hour, in periods of 10 s. A node's restart loses its part",
    example: "SHOW HISTORY shop.app",
    parse: |cursor| Ok(Arc::new(ShowHistory(cursor.database()?))),
};

const COLUMNS: &[Column] = &[
    text("time", "The period's end, in UTC."),
    float("transactions_per_s", "As in `SHOW ACTIVITY`, like the other columns."),
    float("p99_ms", "At the node where it was highest. NULL without a transaction."),
    int("sessions", "At the period's end."),
    int("cpu_percent", "Of one processor, used by the primary."),
    int("wal_bytes_per_s", "The WAL that it wrote."),
    int("lag_bytes", "Of the secondary that was farthest behind at the period's end."),
];

#[derive(Debug)]
struct ShowHistory(DatabaseName);

impl AdminStatement for ShowHistory {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (context, map) = (session.context.as_ref(), session.context.map());
        let nodes = inspect_nodes(context, InspectHistory(lookup::database(&map, &self.0)?.id)).await;
        super::show_throttle::warn_of_silent(session, &map, &nodes).await;
        let since =
            Vec::from_iter(nodes.iter().map(|(node, history)| {
                (*node, history.first.saturating_mul(PERIOD_MS).min(context.now_ms()))
            }));
        let periods = merge(&Vec::from_iter(nodes.into_values()), context.now_ms());
        // Nodes that start together differ by a little.
        let is_late =
            |since_ms: u64| periods.first().is_some_and(|(first_ms, _)| since_ms > first_ms + 3 * PERIOD_MS);
        for (node, since_ms) in since.into_iter().filter(|(_, since_ms)| is_late(*since_ms)) {
            session
                .notice(format!(
                    "what {} has measured before its start at {} is missing",
                    map.name_of(node),
                    iso8601(since_ms)
                ))
                .await;
        }
        let rows = periods.into_iter().map(|(at_ms, of)| {
            vec![
                iso8601(at_ms).into(),
                ((f64::from(of.transactions_per_s) * 10.0).round() / 10.0).into(),
                (of.p99_us > 0).then_some(f64::from(of.p99_us) / 1e3).into(),
                of.sessions.into(),
                of.cpu_percent.into(),
                of.wal_bytes_per_s.into(),
                of.lag_bytes.into(),
            ]
        });
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows: rows.collect() })
    }
}
