//! The problems of a node's background tasks.

use super::table::ProblemKind;
use crate::tasks::{NodeTasks, RECENT_MS, TaskRow, TaskVerdict};
use quorate_model::{Feature, Release};
use std::collections::BTreeMap;

/// Whether a node of this version and with these problems must be able to report its tasks.
pub fn owes_report(version: &str, known: &[&ProblemKind]) -> bool {
    let is_absent = known.iter().any(|kind| {
        matches!(
            kind,
            ProblemKind::NodeDown { .. }
                | ProblemKind::NodeSuspect { .. }
                | ProblemKind::NodeUnreachable
                | ProblemKind::NodeShutOut
        )
    });
    !is_absent && Release::of(version) >= Feature::Jobs.release()
}

/// Tasks of one name and state make one problem, because one cause often hits every replica.
pub fn of_tasks(report: &NodeTasks) -> Vec<ProblemKind> {
    let mut groups = BTreeMap::<_, Vec<&TaskRow>>::new();
    for row in &report.rows {
        groups.entry((&row.name, row.verdict)).or_default().push(row);
    }
    let exit = report.last_exit.iter().filter(|exit| exit.ago_ms < RECENT_MS);
    exit.map(|exit| ProblemKind::DaemonRestarted {
        seconds: exit.ago_ms / 1_000,
        reason: exit.reason.clone(),
    })
    .chain(groups.values().filter_map(|rows| of_group(rows)))
    .collect()
}

fn of_group(rows: &[&TaskRow]) -> Option<ProblemKind> {
    let (first, others) = rows.split_first()?;
    let mut task = first.name.clone();
    task.extend(first.database.as_ref().or(first.subject.as_ref()).map(|subject| format!(" of {subject}")));
    task.extend((!others.is_empty()).then(|| format!(" (and {} more)", others.len())));
    let seconds = first.since_progress_ms / 1_000;
    Some(match first.verdict {
        TaskVerdict::Ok | TaskVerdict::Retrying => return None,
        TaskVerdict::Panicked => ProblemKind::TaskPanicked {
            task: first.name.clone(),
            error: first.last_panic.clone().unwrap_or_default(),
        },
        TaskVerdict::Failing => {
            ProblemKind::TaskFailing { task, error: first.last_error.clone().unwrap_or_default() }
        }
        TaskVerdict::Stuck if first.is_critical && first.subject.is_none() => {
            ProblemKind::CriticalTaskStuck { task, seconds }
        }
        TaskVerdict::Stuck => ProblemKind::TaskStuck { task, seconds },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::FaultExit;

    #[test]
    fn only_a_node_that_answers_and_has_tasks_owes_a_report() {
        assert!(owes_report("0.10.0", &[]));
        assert!(owes_report("0.10.0", &[&ProblemKind::HeartbeatsLost]));
        assert!(!owes_report("0.10.0", &[&ProblemKind::NodeUnreachable]));
        assert!(!owes_report("0.9.0", &[]));
    }

    #[test]
    fn lasting_failures_are_one_problem_and_retries_and_old_exits_are_none() {
        let row = |subject: &str, verdict| TaskRow {
            name: "copy".into(),
            subject: Some(subject.into()),
            verdict,
            last_error: Some("no disk".into()),
            ..TaskRow::default()
        };
        let report = NodeTasks {
            rows: vec![
                row("r1", TaskVerdict::Retrying),
                row("r2", TaskVerdict::Failing),
                row("r3", TaskVerdict::Failing),
            ],
            omitted: 0,
            last_exit: Some(FaultExit { ago_ms: RECENT_MS, reason: "long ago".into() }),
        };
        assert_eq!(
            of_tasks(&report),
            [ProblemKind::TaskFailing { task: "copy of r2 (and 1 more)".into(), error: "no disk".into() }]
        );
    }
}
