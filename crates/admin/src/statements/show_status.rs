//! `SHOW STATUS`: the cluster in one row, and a row for each problem.

use super::StatementSpec;
use super::show_tasks::{ask_nodes, task_problems};
use crate::context::AdminContext;
use crate::fleet::{inspect_node, inspect_nodes, map_leader, survey};
use crate::inspection::{
    InspectDiagnosis, InspectHeartbeats, InspectPauses, InspectReach, InspectStuckSyncs,
};
use crate::problems::{Problem, ProblemKind, ProblemSeverity, ProblemSubject};
use crate::result::ResultValue::Null;
use crate::result::{Column, ResultRow, text};
use crate::statement::StatementContext;
use crate::survey::{
    ClusterSurvey, DatabaseHealth, HEALTH_COLUMN, of_dropped_archives, of_geo, of_missing_backups,
    of_short_copies, of_violation,
};
use crate::verdicts::{fault_by_heartbeats, fault_problem, is_out_of_sight, merge_verdicts, present_fault};
use quorate_fleet::Layout;
use quorate_model::{NodeFault, NodeId, PartitionMap, SettingOwner, SqlError};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// An older survey is no evidence that the cluster is healthy now.
const SURVEY_LIFE: Duration = Duration::from_secs(1);

pub const SPEC: StatementSpec = show!(
    "STATUS",
    VIEWER,
    COLUMNS,
    show_status,
    "sums the cluster up, and lists only the nodes and databases that have a problem, the worst first"
);

const COLUMNS: &[Column] = &[
    text(
        "subject",
        "cluster for the first row, then node, database, operation, or geo for copies in another region.",
    ),
    text("name", "Its name."),
    text(
        "severity",
        "ok, note, degraded, or critical if something cannot be written or changed, or has no intact replica.",
    ),
    text(
        "state",
        "A word or two, such as no majority, down, closed, stalled, throttled, damaged or wraparound. A degraded database that takes writes is open here, so show `health` to people.",
    ),
    text("primary", "The node of a database's primary, or NULL."),
    text("copies", "A database's working and wanted replicas, as in 2/3."),
    text("detail", "What is wrong, in sentences that may change. In the first row, the cluster's size."),
    text(
        "code",
        "The problem's [stable code](problems.md). NULL in the first row, unless the cluster itself has one.",
    ),
    text("next_step", "What to do. NULL if `code` is NULL."),
    HEALTH_COLUMN,
];

/// A problem, with the columns that only databases have.
struct StatusRow {
    problem: Problem,
    primary: Option<String>,
    copies: Option<String>,
}

impl From<Problem> for StatusRow {
    fn from(problem: Problem) -> StatusRow {
        StatusRow { problem, primary: None, copies: None }
    }
}

impl StatusRow {
    fn values(self) -> ResultRow {
        let StatusRow { problem, primary, copies } = self;
        let health = match problem.subject {
            ProblemSubject::Database { .. } => DatabaseHealth::with_problem(&problem).state,
            _ => problem.state,
        };
        vec![
            problem.subject.kind().into(),
            problem.subject.name().into(),
            problem.severity().name().into(),
            problem.state.into(),
            primary.into(),
            copies.into(),
            problem.message().into(),
            problem.code().into(),
            problem.next_step().into(),
            health.into(),
        ]
    }
}

pub(super) fn cluster_subject(context: &dyn AdminContext) -> ProblemSubject {
    ProblemSubject::Cluster(context.config().cluster_name.as_deref().unwrap_or("cluster").to_owned())
}

/// Why no majority confirms this node's map, with this node's fault if that is the reason.
async fn why_unconfirmed(context: &dyn AdminContext) -> (ProblemKind, Option<NodeFault>) {
    let me = context.node();
    let reachability = context.reachability().await;
    let own_fault = present_fault(&context.verdicts(), me)
        .or_else(|| fault_by_heartbeats(me, &context.ring(), &reachability.answering));
    let kind = match own_fault {
        Some(_) => ProblemKind::AskedNodeFaulty { node: context.map().name_of(me) },
        None => reachability.problem().unwrap_or(ProblemKind::NoLeader),
    };
    (kind, own_fault)
}

/// For `CHECK CLUSTER`: the faults of databases, or why there is no majority to tell them.
pub(super) async fn database_faults(session: &StatementContext) -> Result<Vec<Problem>, Box<Problem>> {
    let context = session.context.as_ref();
    if !session.catch_up().await {
        let (kind, _) = why_unconfirmed(context).await;
        return Err(Box::new(Problem::new(cluster_subject(context), kind)));
    }
    let map = context.map();
    let (local, of_regions) =
        tokio::join!(with_survey(context, &map, true, database_rows), geo_rows(session, &map));
    // A tenant at its limit is no fault of the cluster.
    let is_fault = |problem: &Problem| {
        problem.severity() > ProblemSeverity::Note
            && !matches!(problem.kind, ProblemKind::Throttled { .. } | ProblemKind::WritesRefused { .. })
    };
    Ok(local.into_iter().chain(of_regions).map(|row| row.problem).filter(is_fault).collect())
}

/// The nodes whose heartbeats reach at least one of the witnesses.
async fn heard_by(context: &dyn AdminContext, witnesses: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let mut calls = Vec::new();
    for witness in witnesses {
        calls.push(inspect_node(context, *witness, InspectHeartbeats));
    }
    let answers = futures::future::join_all(calls).await;
    answers.into_iter().flatten().flatten().collect()
}

/// Returns the silent nodes that answer a witness. The witnesses take turns, so each node costs one question.
async fn reached_by(
    context: &dyn AdminContext,
    mut witnesses: BTreeSet<NodeId>,
    silent: Vec<NodeId>,
) -> BTreeSet<NodeId> {
    witnesses.retain(|node| *node != context.node() && !silent.contains(node));
    let mut calls = Vec::new();
    for (node, witness) in silent.iter().zip(witnesses.iter().cycle()) {
        calls.push(inspect_node(context, *witness, InspectReach { node: *node }));
    }
    let answers = futures::future::join_all(calls).await;
    silent.into_iter().zip(answers).filter_map(|(node, answer)| answer?.then_some(node)).collect()
}

/// Asks all nodes, and lets `judge` read their answers.
pub(super) async fn with_survey<T>(
    context: &dyn AdminContext,
    map: &PartitionMap,
    has_majority: bool,
    judge: impl FnOnce(&ClusterSurvey<'_>) -> T,
) -> T {
    let ((observations, reports, disks, throttles), pauses, stuck_syncs, diagnoses) = tokio::join!(
        survey(context, map),
        inspect_nodes(context, InspectPauses),
        inspect_nodes(context, InspectStuckSyncs),
        inspect_nodes(context, InspectDiagnosis)
    );
    let reporting = BTreeSet::from_iter(reports.keys().copied());
    let ring = context.ring();
    let has_suspects = ring.iter().any(|row| row.reported_by.is_some());
    let heard = if has_suspects { heard_by(context, &reporting).await } else { BTreeSet::new() };
    let me = context.node();
    let of_leader = map_leader(context).and_then(|leader| diagnoses.get(&leader));
    let verdicts = merge_verdicts(&context.verdicts(), of_leader.map(|diagnosis| &diagnosis.verdicts));
    let mut silent = Vec::new();
    for row in &ring {
        let node = row.node;
        let is_explained = verdicts.fault(node).is_some() || is_out_of_sight(&verdicts, me, node);
        if row.state == "alive" && node != me && !disks.contains_key(&node) && !is_explained {
            silent.push(node);
        }
    }
    let reached = reached_by(context, reporting.clone(), silent).await;
    judge(&ClusterSurvey {
        me,
        reached: &reached,
        diagnoses: &diagnoses,
        verdicts: &verdicts,
        reporting: &reporting,
        map,
        now_ms: context.now_ms(),
        layout: &Layout::of(map, &observations),
        ring: &ring,
        heard: &heard,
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
    let mut unconfirmed = None;
    if !has_majority {
        let (kind, own_fault) = why_unconfirmed(context).await;
        unconfirmed = Some(kind);
        // The others work, so all that this node knows of them is out of date.
        if let Some(fault) = own_fault {
            let first = cluster_row(session, &map, unconfirmed, None).await;
            return Ok(vec![first, StatusRow::from(fault_problem(&map, context.node(), fault)).values()]);
        }
    }
    let began = Instant::now();
    let (mut rows, of_regions, of_audit, task_reports) = tokio::join!(
        with_survey(context, &map, has_majority, surveyed_rows),
        geo_rows(session, &map),
        audit_problems(context, &map),
        ask_nodes(context, true)
    );
    let known = Vec::from_iter(rows.iter().map(|row| row.problem.clone()));
    let of_tasks = task_problems(context, &map, task_reports, &known).await;
    let seems_healthy =
        known.iter().chain(&of_tasks).all(|problem| problem.severity() == ProblemSeverity::Note);
    if seems_healthy && began.elapsed() >= SURVEY_LIFE {
        rows = with_survey(context, &context.map(), has_majority, surveyed_rows).await;
    }
    rows.retain(|row| !row.problem.is_symptom_of(&of_audit));
    rows.extend(of_audit.into_iter().chain(of_tasks).map(StatusRow::from));
    rows.extend(crate::jobs::problems(&map).map(StatusRow::from));
    rows.extend(of_regions);
    let now_ms = session.context.now_ms();
    rows.extend(
        of_dropped_archives(&map, now_ms)
            .into_iter()
            .chain(of_short_copies(&map, now_ms))
            .map(StatusRow::from),
    );
    if !has_majority {
        rows.iter_mut().for_each(|row| row.problem.note_missing_majority());
    }
    rows.sort_by_key(|row| Reverse(row.problem.severity()));
    let worst = rows.first().map(|row| row.problem.severity());
    let first = cluster_row(session, &map, unconfirmed, worst).await;
    Ok([first].into_iter().chain(rows.into_iter().map(StatusRow::values)).collect())
}

async fn cluster_row(
    session: &StatementContext,
    map: &PartitionMap,
    unconfirmed: Option<ProblemKind>,
    worst: Option<ProblemSeverity>,
) -> ResultRow {
    let context = session.context.as_ref();
    let subject = cluster_subject(context);
    let row = |severity: &str, state: &str, detail: String, problem: Option<&Problem>| -> ResultRow {
        vec![
            subject.kind().into(),
            subject.name().into(),
            severity.into(),
            state.into(),
            Null,
            Null,
            detail.into(),
            problem.map(Problem::code).into(),
            problem.map(Problem::next_step).into(),
            state.into(),
        ]
    };
    if let Some(kind) = unconfirmed {
        let problem = Problem::new(subject.clone(), kind);
        // The command line of 0.9 does not read the column next_step.
        session.notice(problem.next_step()).await;
        let detail = format!("{} The rest is what {} knew last.", problem.message(), context.config().name);
        return row(problem.severity().name(), problem.state, detail, Some(&problem));
    }
    if let Some(kind) = of_missing_backups(map).filter(|_| session.caller.scope(map).is_none()) {
        session.send_notice(Problem::new(subject.clone(), kind).notice()).await;
    }
    let verdicts = context.verdicts();
    let remark = present_fault(&verdicts, context.node())
        .map(|_| ProblemKind::AskedNodeFaulty { node: map.name_of(context.node()) })
        .or(map.is_failover_suspended(SettingOwner::Cluster).then_some(ProblemKind::ClusterFailoverSuspended))
        .or(verdicts.is_overloaded.then_some(ProblemKind::ClusterOverloaded))
        .map(|kind| Problem::new(subject.clone(), kind));
    let mut detail = size(map);
    detail.extend(map_leader(context).map(|node| format!(", leader {}", map.name_of(node))));
    detail.extend(remark.as_ref().map(|problem| format!(". {}", problem.message())));
    match worst {
        None | Some(ProblemSeverity::Note) => row("ok", "healthy", detail, remark.as_ref()),
        Some(worst) => row(worst.name(), worst.name(), detail, remark.as_ref()),
    }
}

pub(super) async fn audit_problems(context: &dyn AdminContext, map: &PartitionMap) -> Vec<Problem> {
    let Some(trail) = context.audit_trail() else { return Vec::new() };
    let faults = trail.faults().await.into_iter();
    faults.map(|(node, error)| Problem::of_audit(map.name_of(node), error)).collect()
}

async fn geo_rows(session: &StatementContext, map: &PartitionMap) -> Vec<StatusRow> {
    let mut rows = Vec::from_iter(map.violations().into_iter().map(of_violation).map(StatusRow::from));
    if map.regions.servers.is_empty() {
        return rows;
    }
    let status_row = |row: quorate_geo::GeoRow| {
        let copies = row.copies.map(|copies| format!("{copies}/3"));
        Some(StatusRow { problem: of_geo(&row)?, primary: None, copies })
    };
    match async { session.geo()?.rows().await }.await {
        Ok(found) => rows.extend(found.into_iter().filter_map(status_row)),
        Err(error) => {
            let subject = ProblemSubject::Node(session.context.config().name.clone());
            rows.push(Problem::new(subject, ProblemKind::GeoUnknown { reason: error.message }).into());
        }
    }
    rows
}

fn size(map: &PartitionMap) -> String {
    let count = |count: usize, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let domains = BTreeSet::from_iter(map.nodes.values().map(|node| &node.fault_domain)).len();
    let nodes = count(map.nodes.len(), "node");
    let databases = count(map.databases.len(), "database");
    format!("{nodes} in {}, {databases}", count(domains, "fault domain"))
}

fn surveyed_rows(survey: &ClusterSurvey<'_>) -> Vec<StatusRow> {
    let of_nodes = survey.map.nodes.values().flat_map(|node| survey.of_node(node));
    of_nodes.map(StatusRow::from).chain(database_rows(survey)).collect()
}

fn database_rows(survey: &ClusterSurvey<'_>) -> Vec<StatusRow> {
    let map = survey.map;
    let mut rows = Vec::new();
    for database in map.databases.values() {
        let Some(problem) = survey.of_database(database) else { continue };
        let primary =
            database.designated_primary().and_then(|id| database.node_of(id)).map(|node| map.name_of(node));
        let copies = format!("{}/{}", survey.working_copies(database), database.copies);
        rows.push(StatusRow { problem, primary, copies: Some(copies) });
    }
    rows
}
