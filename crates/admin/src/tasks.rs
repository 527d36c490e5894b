//! What a node reports of its background tasks.

use quorate_model::{DatabaseId, NodeId, PartitionMap};
use quorate_tasks::{TaskActivity, TaskHealth, TaskPanic, TaskStatus};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A panic, or an exit because of a fault, is a problem for this long.
pub const RECENT_MS: u64 = 15 * 60_000;
/// A node reports so many tasks, the worst first.
const MAX_ROWS: usize = 5_000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeTasks {
    pub rows: Vec<TaskRow>,
    pub omitted: usize,
    pub last_exit: Option<FaultExit>,
}

/// Why an earlier daemon of the node ended itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FaultExit {
    pub ago_ms: u64,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TaskVerdict {
    #[default]
    Ok,
    Retrying,
    Panicked,
    Failing,
    Stuck,
}

impl TaskVerdict {
    pub fn name(self) -> &'static str {
        match self {
            TaskVerdict::Ok => "ok",
            TaskVerdict::Retrying => "retrying",
            TaskVerdict::Panicked => "panicked",
            TaskVerdict::Failing => "failing",
            TaskVerdict::Stuck => "stuck",
        }
    }
}

/// The columns of `SHOW TASKS` describe the fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskRow {
    pub name: String,
    pub subject: Option<String>,
    pub database: Option<String>,
    pub is_critical: bool,
    pub verdict: TaskVerdict,
    pub activity: String,
    pub triggers: String,
    pub runs: u64,
    pub failures: u64,
    pub last_run_ms: Option<u64>,
    pub last_error: Option<String>,
    pub since_progress_ms: u64,
    pub panics: u64,
    pub last_panic: Option<String>,
}

impl TaskRow {
    pub fn of_process() -> Vec<TaskRow> {
        let mut rows = Vec::from_iter(quorate_tasks::snapshot().into_iter().map(TaskRow::of));
        for panic in quorate_tasks::panics() {
            add_panic(&mut rows, &panic, panic.last_at.elapsed().as_millis() as u64);
        }
        rows
    }

    fn of(status: TaskStatus) -> TaskRow {
        TaskRow {
            name: status.name.to_owned(),
            subject: status.subject,
            is_critical: status.is_critical,
            verdict: match status.health {
                TaskHealth::Ok => TaskVerdict::Ok,
                TaskHealth::Retrying => TaskVerdict::Retrying,
                TaskHealth::Failing => TaskVerdict::Failing,
                TaskHealth::Stuck => TaskVerdict::Stuck,
            },
            activity: match status.activity {
                TaskActivity::Idle => "idle".to_owned(),
                TaskActivity::Running => "running".to_owned(),
                TaskActivity::Waiting(reason) => format!("waiting: {reason}"),
            },
            triggers: status.triggers.join(", "),
            runs: status.runs,
            failures: status.failures,
            last_run_ms: status.since_last_result.map(|time| time.as_millis() as u64),
            last_error: status.last_result.and_then(Result::err),
            since_progress_ms: status.since_progress.as_millis() as u64,
            ..TaskRow::default()
        }
    }
}

/// Marks the tasks of the panic's name. Work that has ended, such as a request, gets a row of its own.
fn add_panic(rows: &mut Vec<TaskRow>, panic: &TaskPanic, ago_ms: u64) {
    if !rows.iter().any(|row| row.name == panic.name) {
        rows.push(TaskRow {
            name: panic.name.to_owned(),
            activity: "ended".to_owned(),
            ..TaskRow::default()
        });
    }
    for row in rows.iter_mut().filter(|row| row.name == panic.name) {
        row.panics = panic.count;
        row.last_panic = Some(panic.last_message.clone());
        if ago_ms < RECENT_MS {
            row.verdict = row.verdict.max(TaskVerdict::Panicked);
        }
    }
}

impl NodeTasks {
    pub fn of_process(only_problems: bool) -> NodeTasks {
        let mut rows = TaskRow::of_process();
        rows.retain(|row| !only_problems || row.verdict > TaskVerdict::Retrying);
        NodeTasks::worst_of(rows)
    }

    fn worst_of(mut rows: Vec<TaskRow>) -> NodeTasks {
        rows.sort_by_key(|row| (Reverse(row.verdict), row.subject.is_some()));
        let omitted = rows.len().saturating_sub(MAX_ROWS);
        rows.truncate(MAX_ROWS);
        NodeTasks { rows, omitted, last_exit: None }
    }

    /// Subjects are ids, because a task outlasts a change of its database's name.
    pub fn name_databases(&mut self, map: &PartitionMap, node: NodeId) {
        let mut databases = BTreeMap::new();
        for database in map.databases.on_node(node) {
            databases.insert(database.id.to_string(), database);
            databases.extend(database.replicas.keys().map(|replica| (replica.to_string(), database)));
        }
        let name_of = |id: DatabaseId| map.databases.get(&id).map(|database| map.full_name(database));
        for row in &mut self.rows {
            let database = row.subject.as_ref().and_then(|subject| databases.get(subject));
            row.database = database.map(|database| map.full_name(database));
            row.last_error = row.last_error.as_deref().map(|error| with_names(error, name_of));
        }
    }
}

/// Replaces each word that is a database's id. Paths and quoted names stay as they are.
fn with_names(error: &str, name_of: impl Fn(DatabaseId) -> Option<String>) -> String {
    let named = |word: &str| {
        let id = word.trim_end_matches([':', ',', ';', '.']);
        let name = name_of(DatabaseId(id.strip_prefix('d')?.parse().ok()?))?;
        Some(word.replacen(id, &name, 1))
    };
    Vec::from_iter(error.split(' ').map(|word| named(word).unwrap_or_else(|| word.to_owned()))).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_outlives_its_task_and_is_a_problem_only_while_recent() {
        let panic = TaskPanic {
            name: "request",
            count: 2,
            last_message: "boom".into(),
            last_at: tokio::time::Instant::now(),
        };
        for (ago_ms, verdict) in [(RECENT_MS - 1, TaskVerdict::Panicked), (RECENT_MS, TaskVerdict::Ok)] {
            let mut rows = vec![TaskRow::default()];
            add_panic(&mut rows, &panic, ago_ms);
            assert_eq!(
                Vec::from_iter(rows.iter().map(|row| (row.verdict, row.panics))),
                [(TaskVerdict::Ok, 0), (verdict, 2)]
            );
        }
    }

    #[test]
    fn a_shortened_report_keeps_the_problems() {
        let mut rows = vec![TaskRow::default(); MAX_ROWS];
        rows.push(TaskRow { verdict: TaskVerdict::Stuck, ..TaskRow::default() });
        let report = NodeTasks::worst_of(rows);
        assert_eq!(report.rows[0].verdict, TaskVerdict::Stuck);
        assert_eq!(report.omitted, 1);
    }

    #[test]
    fn an_error_names_its_database() {
        let name_of = |id: DatabaseId| (id == DatabaseId(2)).then(|| "acme.shop".to_owned());
        assert_eq!(with_names("d2: d21 does not read /d2", name_of), "acme.shop: d21 does not read /d2");
    }
}
