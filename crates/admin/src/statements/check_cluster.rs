//! `CHECK CLUSTER`: has every node examine its machine and its ways to the others.

use super::StatementSpec;
use super::show_status::{cluster_subject, database_faults};
use super::show_tasks::{ask_nodes, task_problems};
use crate::checks::{MAX_FINDINGS, NodeFindings, evaluate_nodes};
use crate::fleet::{inspect_node, inspect_nodes};
use crate::inspection::{ExamineNode, InspectArrivals, InspectVitals};
use crate::permission::Permission;
use crate::problems::{Problem, ProblemKind, ProblemSeverity, ProblemSubject};
use crate::result::ResultValue::Null;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::survey::of_missing_backups;
use quorate_model::{NodeId, SqlError};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["CHECK", "CLUSTER"],
    permission: Permission::VIEWER,
    syntax: "CHECK CLUSTER",
    help: "checks the ports between the nodes, their clocks, flushes, /dev/shm, cgroups, versions and keys, and the map, databases, backups and tasks",
    example: "CHECK CLUSTER",
    parse: |_| Ok(Arc::new(CheckCluster)),
};

const COLUMNS: &[Column] = &[
    text(
        "check",
        "nodes, tcp, udp, clocks, flush, /dev/shm, cgroups, quorate, postgres, collations, access, key, map, databases, backups or tasks.",
    ),
    text("result", "ok; or warning or failed, with a row for each finding."),
    text("detail", "What was found."),
    text("hint", "What to do, or NULL."),
    text(
        "code",
        "For a finding about the map, databases, backups or tasks, the [problem's code](problems.md). Otherwise NULL.",
    ),
];

#[derive(Debug)]
struct CheckCluster;

impl AdminStatement for CheckCluster {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let context = session.context.as_ref();
        let map = context.map();
        let round = rand::random();
        let timed = |node: NodeId| async move {
            let asked_ms = context.now_ms();
            let vitals = inspect_node(context, node, InspectVitals).await?;
            Some((node, (asked_ms..=context.now_ms(), vitals)))
        };
        let (vitals, examinations, throttles, faults, task_reports) = tokio::join!(
            futures::future::join_all(map.nodes.keys().copied().map(timed)),
            inspect_nodes(context, ExamineNode { round }),
            context.throttles(false),
            database_faults(session),
            ask_nodes(context, true)
        );
        let arrivals = inspect_nodes(context, InspectArrivals { round }).await;
        let found = NodeFindings {
            vitals: vitals.into_iter().flatten().collect(),
            examinations,
            arrivals,
            throttles,
            ..NodeFindings::default()
        };
        // The check `nodes` reports silent nodes, so they are not asked for their tasks again.
        let mut silent = Vec::new();
        for node in map.nodes.values() {
            if !found.vitals.contains_key(&node.id) {
                silent.push(Problem::new(
                    ProblemSubject::Node(node.name.clone()),
                    ProblemKind::NodeUnreachable,
                ));
            }
        }
        let of_tasks = task_problems(context, &map, task_reports, &silent).await;
        let mut rows: Vec<ResultRow> = evaluate_nodes(&map, &found)
            .into_iter()
            .map(|row| vec![row.check.into(), row.result.into(), row.detail.into(), row.hint.into(), Null])
            .collect();
        let of_map = faults.as_ref().err().cloned();
        let of_backups = of_missing_backups(&map).map(|kind| Problem::new(cluster_subject(context), kind));
        rows.extend(problem_rows("map", "a majority confirms it", of_map.as_slice()));
        rows.extend(problem_rows("databases", "no known fault", &faults.unwrap_or_default()));
        rows.extend(problem_rows("backups", "every database has an archive", of_backups.as_slice()));
        rows.extend(problem_rows("tasks", "no known fault", &of_tasks));
        Ok(StatementResult::Rows { tag: "CHECK", columns: COLUMNS, rows })
    }
}

/// A row for each of a check's first problems, or one that says `fine`.
fn problem_rows(check: &str, fine: &str, problems: &[Problem]) -> Vec<ResultRow> {
    if problems.is_empty() {
        return vec![vec![check.into(), "ok".into(), fine.into(), Null, Null]];
    }
    let mut rows = Vec::new();
    for problem in problems.iter().take(MAX_FINDINGS) {
        let result = if problem.severity() == ProblemSeverity::Note { "warning" } else { "failed" };
        let detail = match &problem.subject {
            ProblemSubject::Cluster(_) => problem.message(),
            subject => format!("{}: {}", subject.name(), problem.message()),
        };
        rows.push(vec![
            check.into(),
            result.into(),
            detail.into(),
            problem.next_step().into(),
            problem.code().into(),
        ]);
    }
    if problems.len() > MAX_FINDINGS {
        let more = format!("and {} more", problems.len() - MAX_FINDINGS);
        rows.push(vec![
            check.into(),
            "failed".into(),
            more.into(),
            "quorate status -v lists all.".into(),
            Null,
        ]);
    }
    rows
}
