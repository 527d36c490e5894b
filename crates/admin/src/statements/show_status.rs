//! `SHOW STATUS`: the cluster in one row, and a row for each problem.

use super::StatementSpec;
use crate::checks;
use crate::context::AdminContext;
use crate::fleet::{inspect_all, survey};
use crate::inspection::{Inspected, Inspection};
use crate::problems::{ClusterSurvey, Complaint, SUSPENDED, Severity};
use crate::result::ResultValue::Null;
use crate::result::{Column, ResultRow, text};
use crate::statement::StatementContext;
use quorate_fleet::Layout;
use quorate_model::{PartitionMap, SettingOwner, SqlError};
use std::cmp::Reverse;
use std::collections::BTreeSet;

pub const SPEC: StatementSpec = show!(
    "STATUS",
    VIEWER,
    COLUMNS,
    show_status,
    "sums the cluster up, and lists only the nodes and databases that have a problem, the worst first"
);

const NO_LEADER: &str = "waiting for a leader";

const COLUMNS: &[Column] = &[
    text(
        "subject",
        "cluster for the first row, then node, database, or geo for its copies in another region.",
    ),
    text("name", "Its name."),
    text(
        "severity",
        "ok, note, degraded, or critical if something cannot be written or changed, or has no sound replica.",
    ),
    text(
        "state",
        "A word or two, such as no majority, down, closed, stalled, throttled, damaged or wraparound.",
    ),
    text("primary", "A database's primary's node, or NULL."),
    text("copies", "A database's working and wanted copies, as in 2/3."),
    text("detail", "The cluster's size, what is wrong with a node, or what a database waits for."),
];

/// For `CHECK CLUSTER`: why there is no majority, and the databases that are unwell.
pub(super) async fn faults(session: &StatementContext) -> (Option<String>, Vec<String>) {
    if !session.catch_up().await {
        return (
            Some(session.context.reachability().await.shortfall().unwrap_or(NO_LEADER.to_owned())),
            Vec::new(),
        );
    }
    let unwell = |survey: &ClusterSurvey<'_>| {
        let of = |database| {
            survey.of_database(database).filter(|of| of.severity > Severity::Note && of.state != "throttled")
        };
        let describe = |database| {
            of(database).map(|of| format!("{}: {}: {}", survey.map.full_name(database), of.state, of.detail))
        };
        survey.map.databases.values().filter_map(describe).collect()
    };
    let (context, map) = (session.context.as_ref(), session.context.map());
    let (mut found, of_regions): (Vec<String>, _) =
        tokio::join!(with_survey(context, &map, true, unwell), geo_faults(context, &map));
    let grave = of_regions.into_iter().filter(|(.., of)| of.severity > Severity::Note);
    found.extend(grave.map(|(name, _, of)| format!("{name}, in two regions: {}: {}", of.state, of.detail)));
    (None, found)
}

async fn with_survey<T>(
    context: &dyn AdminContext,
    map: &PartitionMap,
    has_majority: bool,
    judge: impl FnOnce(&ClusterSurvey<'_>) -> T,
) -> T {
    let paused = |answer| if let Inspected::Pauses(pauses) = answer { Some(pauses) } else { None };
    let stuck = |answer| if let Inspected::StuckSyncs(stuck) = answer { Some(stuck) } else { None };
    let ((observations, reports, disks, throttles), pauses, stuck_syncs) = tokio::join!(
        survey(context, map),
        inspect_all(context, Inspection::Pauses, paused),
        inspect_all(context, Inspection::StuckSyncs, stuck)
    );
    judge(&ClusterSurvey {
        map,
        now_ms: context.now_ms(),
        layout: &Layout::of(map, &observations),
        ring: &context.ring(),
        reports: &reports.into_values().flatten().map(|report| (report.replica, report)).collect(),
        disks: &disks,
        throttles: &throttles,
        pauses: &pauses,
        stuck_syncs: &stuck_syncs,
        has_majority,
        replace_after_ms: context.config().timings.replace_after_s.saturating_mul(1_000),
    })
}

async fn show_status(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let context = session.context.as_ref();
    // The first row says what other statements say in a warning.
    let has_majority = session.catch_up().await;
    let map = context.map();
    let (mut found, of_regions, of_audit) = tokio::join!(
        with_survey(context, &map, has_majority, complaints),
        geo_faults(context, &map),
        audit_faults(context, &map)
    );
    found.extend(of_audit);
    for (name, copies, Complaint { severity, state, detail }) in of_regions {
        let copies = copies.map(|copies| format!("{copies}/3"));
        found.push((
            severity,
            vec![
                "geo".into(),
                name.into(),
                severity.name().into(),
                state.into(),
                Null,
                copies.into(),
                detail.into(),
            ],
        ));
    }
    found.sort_by_key(|(severity, _)| Reverse(*severity));
    let leader = map.nodes.values().find(|node| context.raft_role(node.id) == "leader");
    let (severity, state, detail) = match found.first().map(|(severity, _)| *severity) {
        _ if !has_majority => {
            let found = context.reachability().await;
            if let Some(advice) = found.shortfall().and(found.advice()) {
                session.notice(advice).await;
            }
            let why = found.shortfall().unwrap_or(NO_LEADER.to_owned());
            let stale = format!("{why}. This is what {} knew last", context.config().name);
            ("critical", "no majority", stale)
        }
        worst => {
            if let Some(lack) = checks::lack_of_backups(&map) {
                session.send_notice(SqlError::notice(lack).hint(checks::BACKUPS_HINT)).await;
            }
            let size = size(&map) + &leader.map(|node| format!(", leader {}", node.name)).unwrap_or_default();
            let is_suspended = map.is_failover_suspended(SettingOwner::Cluster);
            let size = if is_suspended { format!("{size}; {SUSPENDED}") } else { size };
            match worst {
                None | Some(Severity::Note) => ("ok", "healthy", size),
                Some(worst) => (worst.name(), worst.name(), size),
            }
        }
    };
    let name = context.config().cluster_name.as_deref().unwrap_or("cluster");
    let first = vec!["cluster".into(), name.into(), severity.into(), state.into(), Null, Null, detail.into()];
    Ok([first].into_iter().chain(found.into_iter().map(|(_, row)| row)).collect())
}

async fn audit_faults(context: &dyn AdminContext, map: &PartitionMap) -> Vec<(Severity, ResultRow)> {
    let Some(trail) = context.audit_trail() else { return Vec::new() };
    let severity = Severity::Degraded;
    let mut rows = Vec::new();
    for (node, detail) in trail.faults().await {
        let name = map.name_of(node);
        let row = vec![
            "node".into(),
            name.into(),
            severity.name().into(),
            "audit failing".into(),
            Null,
            Null,
            detail.into(),
        ];
        rows.push((severity, row));
    }
    rows
}

/// Each with the name of its database or server, and its copies in the following region.
async fn geo_faults(
    context: &dyn AdminContext,
    map: &PartitionMap,
) -> Vec<(String, Option<usize>, Complaint)> {
    let Some(geo) = context.geo().filter(|_| !map.regions.servers.is_empty()) else { return Vec::new() };
    let fault = |row: quorate_geo::GeoRow| {
        let name =
            row.database.as_ref().map_or(row.server.clone(), |database| format!("{}.{database}", row.server));
        Some((name, row.copies, crate::problems::of_geo(&row)?))
    };
    geo.rows().await.unwrap_or_default().into_iter().filter_map(fault).collect()
}

fn size(map: &PartitionMap) -> String {
    let count = |count: usize, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let domains = BTreeSet::from_iter(map.nodes.values().map(|node| &node.fault_domain)).len();
    let (nodes, databases) = (count(map.nodes.len(), "node"), count(map.databases.len(), "database"));
    format!("{nodes} in {}, {databases}", count(domains, "fault domain"))
}

fn complaints(survey: &ClusterSurvey<'_>) -> Vec<(Severity, ResultRow)> {
    let row =
        |subject: &str, name: String, of: Complaint, primary: Option<String>, copies: Option<String>| {
            let (severity, state) = (of.severity.name().into(), of.state.into());
            (
                of.severity,
                vec![
                    subject.into(),
                    name.into(),
                    severity,
                    state,
                    primary.into(),
                    copies.into(),
                    of.detail.into(),
                ],
            )
        };
    let (map, mut rows) = (survey.map, Vec::new());
    for node in map.nodes.values() {
        rows.extend(
            survey.of_node(node).into_iter().map(|of| row("node", node.name.clone(), of, None, None)),
        );
    }
    for database in map.databases.values() {
        let Some(complaint) = survey.of_database(database) else { continue };
        let primary =
            database.designated_primary().and_then(|id| database.node_of(id)).map(|node| map.name_of(node));
        let copies = format!("{}/{}", survey.working_copies(database), database.copies);
        rows.push(row("database", map.full_name(database), complaint, primary, Some(copies)));
    }
    rows
}
