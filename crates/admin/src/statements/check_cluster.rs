//! `CHECK CLUSTER`: has every node examine its machine and its ways to the others.

use super::StatementSpec;
use super::show_status::{audit_problems, cluster_subject, database_faults};
use super::show_tasks::{ask_nodes, task_problems};
use crate::checks::{
    DoctorCheck, DoctorFinding, MAX_FINDINGS, NodeFindings, evaluate_nodes, full_packets, note_unchecked,
    reconcile,
};
use crate::fleet::{inspect_node, inspect_nodes};
use crate::inspection::{ExamineNode, InspectArrivals, InspectLinks, InspectVitals};
use crate::permission::Permission;
use crate::problems::{Problem, ProblemKind, ProblemSubject};
use crate::result::ResultValue::Null;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::survey::{of_disk, of_missing_backups};
use crate::verdicts::fault_problem;
use quorate_model::{Feature, NodeId, SqlError};
use std::collections::BTreeSet;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["CHECK", "CLUSTER"],
    permission: Permission::VIEWER,
    syntax: "CHECK CLUSTER",
    help: "checks the ports between the nodes, their clocks, flushes, /dev/shm, cgroups, versions and keys, and the cluster map, databases, backups and tasks",
    example: "CHECK CLUSTER",
    parse: |_| Ok(Arc::new(CheckCluster)),
};

const COLUMNS: &[Column] = &[
    text(
        "check",
        "nodes, tcp, udp, clocks, flush, /dev/shm, cgroups, quorate, postgres, collations, access, key, password, packets, disks, `verdicts` (faulty nodes), `map` (the cluster map), databases, backups or tasks.",
    ),
    text("result", "ok; or warning or failed, with a row for each finding."),
    text("detail", "What was found."),
    text("hint", "What to do, or NULL."),
    text("code", "The [problem's code](problems.md). NULL, like the next columns, if the row is no finding."),
    text("severity", "note for a warning; degraded or critical for a failure."),
    text("subject", "What the problem is about, as in SHOW STATUS."),
    text("name", "The subject's name."),
    text("message", "The problem in whole sentences."),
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
        let probing = async {
            if map.supports(Feature::Verdicts) {
                Some(inspect_nodes(context, InspectLinks).await)
            } else {
                None
            }
        };
        let (vitals, probed, examinations, throttles, faults, task_reports, disks, mut of_descriptors) = tokio::join!(
            futures::future::join_all(map.nodes.keys().copied().map(timed)),
            probing,
            inspect_nodes(context, ExamineNode { round }),
            context.throttles(false),
            database_faults(session),
            ask_nodes(context, true),
            context.disks(),
            audit_problems(context, &map)
        );
        let arrivals = inspect_nodes(context, InspectArrivals { round }).await;
        let mut found = NodeFindings {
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
        of_descriptors.retain(|problem| problem.kind == ProblemKind::DescriptorsExhausted);
        let subject = |node: &NodeId| ProblemSubject::Node(map.name_of(*node));
        let mut exhausted = BTreeSet::from_iter(map.nodes.keys().copied());
        exhausted.retain(|node| of_descriptors.iter().any(|problem| problem.subject == subject(node)));
        let has_probes = probed.is_some();
        let mut probed = probed.unwrap_or_default();
        reconcile(&mut found, &mut probed, &exhausted);
        let mut checks = evaluate_nodes(&map, &cluster_subject(context), &found);
        checks.extend(has_probes.then(|| full_packets(&map, &probed)));
        note_unchecked(&map, &mut checks, &(&found.out_of_reach | &exhausted));
        let mut rows = Vec::from_iter(checks.iter().flat_map(|check| check_rows(check, None)));
        let of_map = faults.as_ref().err().map(|problem| Problem::clone(problem));
        let of_backups = of_missing_backups(&map).map(|kind| Problem::new(cluster_subject(context), kind));
        let verdicts = crate::fleet::cluster_verdicts(context).await;
        let mut of_verdicts =
            Vec::from_iter(verdicts.faults.iter().map(|(node, fault)| fault_problem(&map, *node, *fault)));
        of_verdicts.retain(|problem| !problem.is_symptom_of(&of_descriptors));
        of_verdicts.extend(of_descriptors);
        let mut of_disks = Vec::new();
        for (node, reports) in &disks {
            of_disks.extend(reports.iter().filter_map(of_disk).map(|kind| Problem::new(subject(node), kind)));
        }
        rows.extend(problem_rows("disks", "no known fault", &of_disks));
        rows.extend(problem_rows("verdicts", "no node is faulty", &of_verdicts));
        rows.extend(problem_rows("map", "a majority confirms it", of_map.as_slice()));
        rows.extend(problem_rows("databases", "no known fault", &faults.unwrap_or_default()));
        rows.extend(problem_rows("backups", "every database has an archive", of_backups.as_slice()));
        rows.extend(problem_rows("tasks", "no known fault", &of_tasks));
        Ok(StatementResult::Rows { tag: "CHECK", columns: COLUMNS, rows })
    }
}

/// The rows of a check whose problems `SHOW STATUS` has too.
fn problem_rows(name: &'static str, fine: &str, problems: &[Problem]) -> Vec<ResultRow> {
    let findings = problems.iter().map(|problem| {
        let detail = match &problem.subject {
            ProblemSubject::Cluster(_) => problem.message(),
            subject => format!("{}: {}", subject.name(), problem.message()),
        };
        DoctorFinding { problem: problem.clone(), detail }
    });
    let check = DoctorCheck { name, fine: fine.to_owned(), findings: findings.collect() };
    check_rows(&check, Some("quorate status -v lists all."))
}

/// A row for each of a check's first findings and one for the rest, or one that says that it is fine.
fn check_rows(check: &DoctorCheck, hint_for_rest: Option<&str>) -> Vec<ResultRow> {
    let summary = |result: &str, detail: &str, hint: Option<String>| {
        let mut row: ResultRow = vec![check.name.into(), result.into(), detail.into(), hint.into()];
        row.resize(COLUMNS.len(), Null);
        row
    };
    if check.findings.is_empty() {
        return vec![summary("ok", &check.fine, None)];
    }
    let (shown, rest) = check.findings.split_at(check.findings.len().min(MAX_FINDINGS));
    let mut rows: Vec<ResultRow> = Vec::new();
    for finding in shown {
        let problem = &finding.problem;
        rows.push(vec![
            check.name.into(),
            finding.result().into(),
            finding.detail.as_str().into(),
            problem.next_step().into(),
            problem.code().into(),
            problem.severity().name().into(),
            problem.subject.kind().into(),
            problem.subject.name().into(),
            problem.message().into(),
        ]);
    }
    if let Some(worst) =
        rest.iter().max_by_key(|finding| (finding.problem.severity(), finding.result() == "failed"))
    {
        let hint = hint_for_rest.map_or_else(|| worst.problem.next_step(), str::to_owned);
        rows.push(summary(worst.result(), &format!("and {} more", rest.len()), Some(hint)));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problems::ProblemCause;
    use crate::result::ResultValue;

    #[test]
    fn a_nearly_full_disk_only_warns_and_hides_no_failure() {
        let problem = |kind| Problem::new(ProblemSubject::Node("n1".to_owned()), kind);
        let kind = ProblemKind::DiskNearlyFull {
            directory: String::new(),
            free: String::new(),
            total: String::new(),
        };
        let mut problems = vec![problem(kind); MAX_FINDINGS + 2];
        problems[MAX_FINDINGS] =
            problem(ProblemKind::DiskFailing { directory: String::new(), error: String::new() });
        let rows = problem_rows("disks", "", &problems);
        assert_eq!(rows[0][1], ResultValue::from("warning"));
        assert_eq!(rows[MAX_FINDINGS][1], ResultValue::from("failed"));
    }

    #[test]
    fn many_warnings_fail_no_check_and_every_row_has_all_columns() {
        let kind = ProblemKind::FlushSlow { causes: ProblemCause::FlushFails.into() };
        let problems = vec![Problem::new(ProblemSubject::Node("n1".to_owned()), kind); MAX_FINDINGS + 2];
        let rows = problem_rows("flush", "fast", &problems);
        assert_eq!(rows.len(), MAX_FINDINGS + 1);
        assert!(rows.iter().all(|row| row.len() == COLUMNS.len() && row[1] == ResultValue::from("warning")));
        assert_eq!(rows[0][4..8], ["flush_slow", "note", "node", "n1"].map(ResultValue::from));
    }
}
