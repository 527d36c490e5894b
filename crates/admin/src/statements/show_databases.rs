//! `SHOW DATABASES`: state and options of each database.

use super::StatementSpec;
use crate::result::{Column, ResultRow, ResultValue, boolean, int, text};
use crate::statement::StatementContext;
use crate::verdicts::is_out_of_sight;
use quorate_fleet::Layout;
use quorate_model::{
    Database, GateReport, NodeId, PartitionMap, ReplicaId, ReplicaReport, SqlError, postgres,
};
use std::collections::{BTreeMap, BTreeSet};

pub const SPEC: StatementSpec =
    show!("DATABASES", VIEWER, COLUMNS, show_databases, "lists the databases with their state and options");

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database's name."),
    text(
        "phase",
        "creating, stable, joint, electing, promoting, switching, quorum lost, dropping, following, handing over, asleep or waking.",
    ),
    text("epoch", "The current epoch."),
    text("primary", "The primary's node. NULL during an election."),
    text("secondaries", "The nodes of the other voting replicas, comma-separated."),
    int("k", "Secondaries that must acknowledge a commit."),
    boolean(
        "open",
        "Whether the primary accepts sessions. The map decides if a broken link hides the primary.",
    ),
    int("sessions", "Sessions at the primary. NULL without its report."),
    int(
        "size_bytes",
        "Size reported by the primary, up to 30 s old, or before its sleep. NULL without its report.",
    ),
    text("reads", "lease or confirm; see `ALTER DATABASE`."),
    text("commits", "guarded or strict."),
    text("outcomes", "tracked or untracked."),
    text("pool_mode", "session or transaction."),
    int("pool_size", "Limit of pooled server connections per node."),
    int("postgres", "The PostgreSQL major. NULL until it is recorded."),
    text("collations", "The collation library versions recorded for the database."),
    text(
        "warning",
        "Replicas that a broken link hides, a lost replica that has no place, an untested major, or replicas on nodes with other collations. Otherwise NULL.",
    ),
    text("kept_awake_by", "What prevents a sleep that is due. Otherwise NULL."),
];

async fn show_databases(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let is_current = session.catch_up_or_warn().await;
    let map = session.context.map();
    let (reports, layout) = tokio::join!(session.context.reports(), session.layout(&map));
    let verdicts = session.context.verdicts();
    let mut hidden = BTreeSet::from_iter(map.nodes.keys().copied());
    hidden.retain(|node| is_out_of_sight(&verdicts, session.context.node(), *node));
    for report in &reports {
        hidden.remove(&report.node);
    }
    let reports = reports.iter().map(|report| (report.replica, report)).collect();
    Ok(map.databases.values().map(|d| row(&map, d, &reports, &layout, &hidden, is_current)).collect())
}

fn row(
    map: &PartitionMap,
    database: &Database,
    reports: &BTreeMap<ReplicaId, &ReplicaReport>,
    layout: &Layout<'_>,
    hidden: &BTreeSet<NodeId>,
    is_map_current: bool,
) -> ResultRow {
    let name_of = |replica| database.node_of(replica).map(|n| map.name_of(n));
    let primary = database.designated_primary();
    let report = primary.and_then(|p| reports.get(&p));
    let open = if database.primary_node().is_some_and(|node| hidden.contains(&node)) {
        is_map_current && database.is_settled() && map.availability.ongoing(database.id).is_none()
    } else {
        report.is_some_and(|r| is_open(database, r.gate))
    };
    let secondaries: Vec<String> = database
        .copies()
        .filter(|r| database.counts_copy(*r) && Some(*r) != primary)
        .filter_map(name_of)
        .collect();
    vec![
        map.servers.get(&database.server).map(|s| s.name.as_str()).into(),
        database.name.as_str().into(),
        database.phase.name().into(),
        database.epoch.to_string().into(),
        primary.and_then(name_of).into(),
        secondaries.join(",").into(),
        database.current.k.into(),
        ResultValue::Bool(open),
        report.map(|r| r.sessions).into(),
        report.map(|r| r.size_bytes).or(map.slept_bytes(database)).into(),
        database.options.reads.name().into(),
        database.options.commits.name().into(),
        database.options.outcomes.name().into(),
        database.options.pool_mode.name().into(),
        u32::from(database.options.pool_size).into(),
        map.database_major(database.id).into(),
        map.database_collations(database.id).into(),
        warning(map, database, layout, hidden).into(),
        report.and_then(|r| r.details.kept_awake_by.clone()).into(),
    ]
}

fn warning(
    map: &PartitionMap,
    database: &Database,
    layout: &Layout<'_>,
    hidden: &BTreeSet<NodeId>,
) -> Option<String> {
    let unseen = database.replicas.values().filter(|replica| hidden.contains(&replica.node));
    let unseen = Vec::from_iter(unseen.map(|replica| map.name_of(replica.node)));
    let mut warnings = if unseen.is_empty() {
        Vec::from_iter(layout.lack_of_place(database))
    } else {
        vec![format!("the node that was asked has no working link to {}", unseen.join(", "))]
    };
    warnings
        .extend(database.current.is_single().then(|| quorate_model::configuration::SINGLE_COPY.to_owned()));
    warnings.extend(map.database_major(database.id).and_then(postgres::untested));
    warnings.extend(map.collation_mismatches(database).iter().map(ToString::to_string));
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

fn is_open(database: &Database, gate: GateReport) -> bool {
    matches!(gate, GateReport::Open(epoch) if epoch.same_term(database.epoch))
}
