//! The metrics of background tasks. They are made at each scrape, so that they depend on no task.

use super::exposition::{Exposition, SeriesSpec};
use crate::admin::tasks::TaskRow;
use crate::exit_record::ExitRecord;
use metrics::gauge;
use std::collections::BTreeMap;

/// When this node's daemon last ended because of a stuck thread or a critical task, in Unix seconds, or 0.
const FAULT_EXIT: &str = "quorate_fault_exit_seconds";

const TASKS: SeriesSpec = SeriesSpec {
    name: "quorate_tasks",
    kind: "gauge",
    labels: &["task", "state"],
    help: "This node's tasks of each name and state, as in `SHOW TASKS`. Absent instead of 0.",
};
const PANICS: SeriesSpec = SeriesSpec {
    name: "quorate_task_panics_total",
    kind: "counter",
    labels: &["task"],
    help: "Panics of the tasks of that name since the daemon started.",
};

/// The reference lists these.
pub const TASK_SERIES: &[SeriesSpec] = &[TASKS, PANICS];

pub fn record_last_exit(record: Option<&ExitRecord>) {
    gauge!(FAULT_EXIT).set(record.map_or(0, |record| record.unix_ms / 1_000) as f64);
}

pub fn render() -> String {
    let mut counts = BTreeMap::<_, u64>::new();
    for row in TaskRow::of_process() {
        *counts.entry((row.name, row.verdict)).or_default() += 1;
    }
    let mut page = Exposition::default();
    for ((name, verdict), count) in counts {
        page.add(&TASKS, &[&name, verdict.name()], count);
    }
    for panic in quorate_tasks::panics() {
        page.add(&PANICS, &[panic.name], panic.count);
    }
    page.into_text()
}
