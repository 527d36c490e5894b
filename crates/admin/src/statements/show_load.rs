//! `SHOW LOAD` and `SHOW ACTIVITY`: what machines and databases do right now. Neither asks for a majority.

use super::StatementSpec;
use super::show_nodes::replica_counts;
use crate::activity::{ActivitySample, compare};
use crate::fleet::inspect_nodes;
use crate::inspection::{InspectVitals, Room};
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, float, int, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{NodeRecord, SqlError};
use std::sync::Arc;
use std::time::Duration;

pub const LOAD: StatementSpec = show!(
    "LOAD",
    VIEWER,
    LOAD_COLUMNS,
    show_load,
    "lists how much of each machine's processors, memory and disk is in use"
);

pub const ACTIVITY: StatementSpec = StatementSpec {
    words: &["SHOW", "ACTIVITY"],
    permission: Permission::VIEWER,
    syntax: "SHOW ACTIVITY",
    help: "watches the databases for a second, and lists the 1,000 busiest",
    example: "SHOW ACTIVITY",
    parse: |_| Ok(Arc::new(ShowActivity)),
};

const LOAD_COLUMNS: &[Column] = &[
    text("node", "The node's name."),
    text("state", "As in `SHOW NODES`."),
    text("fault_domain", "From its configuration file."),
    int("primaries", "Primaries on the node."),
    int("secondaries", "Secondaries on the node, without learners."),
    int(
        "cpu_percent",
        "The share of all its processors that is in use. This and the next three are NULL if it does not answer.",
    ),
    int("memory_percent", "The share of its memory that is not available to new programs."),
    int("disk_percent", "How full the replicas' disk is, as `df` counts. NULL while that disk fails."),
    int("uptime_s", "The time since its daemon started."),
];

const ACTIVITY_COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database's name."),
    float("transactions_per_s", "Transactions a second, summed over the nodes that answer."),
    float(
        "p99_ms",
        "Transaction latency, p99. It is a histogram bucket's upper bound, or above 10 s a lower estimate. NULL without any.",
    ),
    int("sessions", "Clients that are connected."),
    int("waiting", "Clients that wait for a backend or for their turn."),
    int(
        "cpu_percent",
        "The CPU use of its primary, and with `secondary_reads` of its secondaries too. 100 is one processor. NULL without their nodes' answers, like the next.",
    ),
    int("wal_bytes_per_s", "The WAL that the primary wrote."),
    int("lag_bytes", "The lag of the secondary that is farthest behind."),
    text("primary", "The primary's node. NULL during an election."),
];

const WATCHED_FOR: Duration = Duration::from_secs(1);
const MAX_ROWS: usize = 1_000;

async fn show_load(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let vitals = inspect_nodes(session.context.as_ref(), InspectVitals).await;
    let (map, ring) = (session.context.map(), session.context.ring());
    let used =
        |room: Room| room.and_then(|(free, total)| (100 * total.saturating_sub(free)).checked_div(total));
    let row = |node: &NodeRecord| {
        let (vitals, (primaries, secondaries)) = (vitals.get(&node.id), replica_counts(&map, node.id));
        let reserved = map.node_value(node.id, &quorate_fleet::RESERVED_DISK_FACT);
        let usable = |(free, total): (u64, u64)| (free, total.saturating_sub(reserved.unwrap_or(0)));
        vec![
            node.name.as_str().into(),
            ring.iter().find(|row| row.node == node.id).map_or("unknown", |row| row.state.as_str()).into(),
            node.fault_domain.as_str().into(),
            primaries.into(),
            secondaries.into(),
            vitals.and_then(|vitals| vitals.cpu_percent).into(),
            vitals.and_then(|vitals| used(vitals.memory)).into(),
            vitals.and_then(|vitals| used(vitals.disk.map(usable))).into(),
            vitals.map(|vitals| vitals.uptime_s).into(),
        ]
    };
    Ok(map.nodes.values().map(row).collect())
}

#[derive(Debug)]
struct ShowActivity;

impl AdminStatement for ShowActivity {
    fn columns(&self) -> &'static [Column] {
        ACTIVITY_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let before = ActivitySample::take(session.context.as_ref()).await;
        tokio::time::sleep_until(before.at + WATCHED_FOR).await;
        let mut all = compare(&before, &ActivitySample::take(session.context.as_ref()).await);
        let map = session.context.map();
        let mut busiest =
            Vec::from_iter(map.databases.values().map(|d| (d, all.remove(&d.id).unwrap_or_default())));
        busiest.sort_by_key(|(_, of)| {
            std::cmp::Reverse((of.traffic.transactions, of.cpu_percent, of.sessions.all()))
        });
        let rows = busiest.into_iter().take(MAX_ROWS).map(|(database, of)| -> ResultRow {
            vec![
                map.servers.get(&database.server).map(|server| server.name.as_str()).into(),
                database.name.as_str().into(),
                ((of.transactions_per_s * 10.0).round() / 10.0).into(),
                of.traffic.transaction_percentile_us(99).map(|micros| micros as f64 / 1e3).into(),
                of.sessions.all().into(),
                of.sessions.waiting.into(),
                of.cpu_percent.into(),
                of.wal_bytes_per_s.into(),
                of.lag_bytes.into(),
                database.primary_node().map(|node| map.name_of(node)).into(),
            ]
        });
        Ok(StatementResult::Rows { tag: "SHOW", columns: ACTIVITY_COLUMNS, rows: rows.collect() })
    }
}
