//! `SHOW TASKS`: the background tasks of all nodes.

use super::StatementSpec;
use crate::context::AdminContext;
use crate::fleet::{inspect_node, inspect_nodes};
use crate::inspection::InspectTasks;
use crate::problems::tasks::{of_tasks, owes_report};
use crate::problems::{Problem, ProblemKind, ProblemSubject};
use crate::result::ResultValue::Null;
use crate::result::{Column, ResultRow, boolean, int, text};
use crate::statement::StatementContext;
use crate::tasks::{NodeTasks, TaskRow, TaskVerdict};
use crate::verdicts::is_out_of_sight;
use quorate_model::{NodeId, PartitionMap, SqlError};
use std::collections::BTreeMap;

pub const SPEC: StatementSpec = show!(
    "TASKS",
    VIEWER,
    COLUMNS,
    show_tasks,
    "lists each node's background tasks with their last results, the worst first; works without a leader"
);

const COLUMNS: &[Column] = &[
    text("node", "The node's name."),
    text("task", "The task's name. NULL in the one row of a node that does not answer, or runs release 0.9."),
    text(
        "state",
        "ok, retrying, failing (for 30 s), stuck, panicked (in the last 15 minutes), or no answer.",
    ),
    text("subject", "The id of the replica, database or peer that the task is for, or NULL."),
    text("database", "The name of the subject's database, or NULL."),
    boolean("critical", "Whether the task's end ends the daemon."),
    text(
        "activity",
        "idle, running, waiting and for what, or ended for work that is listed only for its panic.",
    ),
    text("triggers", "What makes it run."),
    int("runs", "The runs that have ended."),
    int("failures", "The runs that have failed."),
    int("last_run_ms", "The time since the last run ended, or NULL if none has."),
    text("last_result", "ok or the error of that run, or NULL."),
    int("panics", "The panics of all tasks of this name since the daemon started."),
    text("last_panic", "The message of the last panic, or NULL."),
];

pub(super) async fn ask_nodes(
    context: &dyn AdminContext,
    only_problems: bool,
) -> BTreeMap<NodeId, NodeTasks> {
    inspect_nodes(context, InspectTasks { only_problems }).await
}

fn fails_on_lock_table(task: &TaskRow) -> bool {
    let error = task.last_error.as_deref().unwrap_or_default();
    task.verdict == TaskVerdict::Failing && error.ends_with(SqlError::LOCK_TABLE_FULL_MESSAGE)
}

/// A node whose report is missing is asked once more, unless its release, a fault or a `known` problem explains that.
pub(super) async fn task_problems(
    context: &dyn AdminContext,
    map: &PartitionMap,
    mut reports: BTreeMap<NodeId, NodeTasks>,
    known: &[Problem],
) -> Vec<Problem> {
    let verdicts = context.verdicts();
    let mut missing = missing_reports(map, &reports, known);
    missing.retain(|node| {
        let unheard = ProblemKind::LinkSuspect { peer: map.name_of(*node) };
        verdicts.fault(*node).is_none()
            && known.iter().all(|problem| problem.kind != unheard)
            && !is_out_of_sight(&verdicts, context.node(), *node)
    });
    let mut calls = Vec::new();
    for node in &missing {
        calls.push(inspect_node(context, *node, InspectTasks { only_problems: true }));
    }
    let answers = futures::future::join_all(calls).await;
    let problem =
        |node: NodeId, kind: ProblemKind| Problem::new(ProblemSubject::Node(map.name_of(node)), kind);
    let mut problems = Vec::new();
    for (node, answer) in missing.into_iter().zip(answers) {
        if let Some(report) = answer {
            reports.insert(node, report);
        } else {
            problems.push(problem(node, ProblemKind::TasksUnknown));
        }
    }
    let has_full_lock_table = known.iter().any(|problem| problem.kind == ProblemKind::LockTableFull);
    for (node, mut report) in reports {
        // The database's problem names that cause, and its node is sound.
        report.rows.retain(|row| !(has_full_lock_table && fails_on_lock_table(row)));
        problems.extend(of_tasks(&report).into_iter().map(|kind| problem(node, kind)));
    }
    problems
}

fn missing_reports(
    map: &PartitionMap,
    reports: &BTreeMap<NodeId, NodeTasks>,
    known: &[Problem],
) -> Vec<NodeId> {
    let mut missing = Vec::new();
    for node in map.nodes.values().filter(|node| !reports.contains_key(&node.id)) {
        let subject = ProblemSubject::Node(node.name.clone());
        let of_node = known.iter().filter(|problem| problem.subject == subject);
        let kinds = Vec::from_iter(of_node.map(|problem| &problem.kind));
        if owes_report(&node.version, &kinds) {
            missing.push(node.id);
        }
    }
    missing
}

async fn show_tasks(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.context.map();
    let mut reports = ask_nodes(session.context.as_ref(), false).await;
    let mut rows = Vec::new();
    for node in map.nodes.values() {
        let name = node.name.as_str();
        let Some(report) = reports.remove(&node.id) else {
            let mut row = vec![name.into(), Null, "no answer".into()];
            row.resize(COLUMNS.len(), Null);
            rows.push(row);
            continue;
        };
        if report.omitted > 0 {
            session.notice(format!("{name} has {} more tasks, none in a worse state", report.omitted)).await;
        }
        rows.extend(report.rows.into_iter().map(|task| row(name, task)));
    }
    Ok(rows)
}

fn row(node: &str, task: TaskRow) -> ResultRow {
    let last_result = task.last_error.or(task.last_run_ms.map(|_| "ok".to_owned()));
    vec![
        node.into(),
        task.name.into(),
        task.verdict.name().into(),
        task.subject.into(),
        task.database.into(),
        task.is_critical.into(),
        task.activity.into(),
        task.triggers.into(),
        task.runs.into(),
        task.failures.into(),
        task.last_run_ms.into(),
        last_result.into(),
        task.panics.into(),
        task.last_panic.into(),
    ]
}
