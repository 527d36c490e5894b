//! `SHOW REPLICAS`: every replica, as its node currently reports it.

use super::StatementSpec;
use crate::result::{Column, ResultRow, int, text};
use crate::statement::StatementContext;
use crate::verdicts::is_out_of_sight;
use quorate_model::{Database, PartitionMap, Replica, ReplicaId, ReplicaReport, ReplicaState, SqlError};
use std::collections::BTreeMap;

pub const SPEC: StatementSpec = show!(
    "REPLICAS",
    VIEWER,
    COLUMNS,
    show_replicas,
    "lists every replica with its node, role, state, WAL position and process"
);

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database's name."),
    text("replica", "The replica's id, such as r5."),
    text("node", "Its node."),
    text("role", "primary, secondary or learner. Learners do not count towards quorums."),
    text(
        "state",
        "Reported by its node: absent, building, starting, running, hung, stopped, divergent, rewinding, \
         failed or impaired. From the cluster map: asleep, incomplete, quarantined, down or unreachable.",
    ),
    text("epoch", "The latest epoch that it has accepted. This and the next five are NULL without a report."),
    text("flush_lsn", "The end of its flushed WAL."),
    int("lag_bytes", "WAL bytes behind the last position received from the primary."),
    int("pid", "The postmaster's process id, if it runs."),
    text("data_directory", "Its data directory."),
    text("socket", "The directory of its Unix socket."),
    text("reason", "Why it is not running normally or is to be rebuilt, or NULL."),
    int(
        "replay_lag_bytes",
        "WAL that a secondary knows of and has not replayed. NULL for a primary, like the next.",
    ),
    int("replay_lag_ms", "An estimate of how long that takes; 0 while it keeps up."),
    text("progress", "The bytes and the time left of a build, a rewind, a long replay or a scrub, or NULL."),
];

async fn show_replicas(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.fresh_map().await;
    let nodes = session.context.reports_by_node().await;
    let reports = BTreeMap::from_iter(nodes.values().flatten().map(|report| (report.replica, report)));
    let verdicts = session.context.verdicts();
    Ok(map
        .databases
        .values()
        .flat_map(|d| d.replicas.iter().map(move |(id, replica)| (d, *id, replica)))
        .map(|(d, id, replica)| {
            let node_answers = nodes.contains_key(&replica.node);
            let is_hidden = !node_answers && is_out_of_sight(&verdicts, session.context.node(), replica.node);
            row(&map, d, id, replica, reports.get(&id).copied(), node_answers, is_hidden)
        })
        .collect())
}

fn role(database: &Database, replica: ReplicaId) -> &'static str {
    if database.is_following() {
        "follower"
    } else if database.designated_primary() == Some(replica) {
        "primary"
    } else if database.members().contains(&replica) {
        "secondary"
    } else {
        "learner"
    }
}

/// Falls back to the map's state if there is no report.
fn state(replica: &Replica, report: Option<&ReplicaReport>) -> &'static str {
    match (report, replica.state) {
        (_, ReplicaState::Quarantined) => "quarantined",
        // It runs but does not count towards quorums yet.
        (Some(report), ReplicaState::Incomplete { .. }) if report.is_healthy() => "incomplete",
        (Some(report), _) => report.run.name(),
        (None, ReplicaState::Incomplete { .. }) => "incomplete",
        (None, ReplicaState::Down { .. }) => "down",
        (None, ReplicaState::Up) => "unreachable",
    }
}

/// Explains any state other than running.
fn reason<'a>(
    replica: &Replica,
    report: Option<&'a ReplicaReport>,
    node_answers: bool,
    is_hidden: bool,
) -> Option<&'a str> {
    match (report, replica.state) {
        (_, ReplicaState::Quarantined) => Some(
            "it was given up by FORCE RECOVER, or set aside for a rebuild; DROP REPLICA deletes what it holds",
        ),
        (Some(report), ReplicaState::Incomplete { .. }) if report.is_healthy() => {
            Some("it was rewound, and is catching up")
        }
        (Some(report), _) => report.run.reason(),
        (None, _) if node_answers => Some("its node has not opened it yet, or has deleted it"),
        (None, _) if is_hidden => Some("the node that was asked has no working link to it; ask another node"),
        (None, _) => Some("its node does not answer"),
    }
}

fn row(
    map: &PartitionMap,
    database: &Database,
    id: ReplicaId,
    replica: &Replica,
    report: Option<&ReplicaReport>,
    node_answers: bool,
    is_hidden: bool,
) -> ResultRow {
    let is_asleep = database.is_asleep() && report.is_none() && node_answers && !database.is_quarantined(id);
    let replay = report.map(|r| &r.details).filter(|details| details.replay_lsn.is_some());
    vec![
        map.servers.get(&database.server).map(|s| s.name.as_str()).into(),
        database.name.as_str().into(),
        id.to_string().into(),
        map.name_of(replica.node).into(),
        role(database, id).into(),
        if is_asleep { "asleep" } else { state(replica, report) }.into(),
        report.map(|r| r.promise.to_string()).into(),
        report.map(|r| r.flush_lsn.to_string()).into(),
        report.map(|r| r.lag_bytes).into(),
        report.and_then(|r| r.pid).into(),
        report.map(|r| r.data_directory.as_str()).into(),
        report.map(|r| r.socket.as_str()).into(),
        reason(replica, report, node_answers, is_hidden)
            .filter(|_| !is_asleep)
            .map(str::to_owned)
            .or_else(|| Some(format!("to be rebuilt: {}", map.damage(database, id)?.reason)))
            .into(),
        replay.map(|details| details.replay_lag_bytes).into(),
        replay.map(|details| details.replay_lag_ms).into(),
        report.and_then(ReplicaReport::progress).into(),
    ]
}
