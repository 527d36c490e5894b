//! `SHOW CLUSTER`: the cluster's settings, and how far they are applied.

use super::StatementSpec;
use crate::result::{Column, ResultRow, int, text};
use crate::statement::StatementContext;
use quorate_model::{ClusterSetting, Database, PartitionMap, SqlError};
use quorate_reconfig_agent::decide::rollout::{CapacityReport, CapacityReports, RolloutStep, step_of};

pub const SPEC: StatementSpec = show!(
    "CLUSTER",
    VIEWER,
    COLUMNS,
    show_cluster,
    "lists the PostgreSQL settings that a secondary must share with its primary, and the progress of changes"
);

const COLUMNS: &[Column] = &[
    text("setting", "The setting's name."),
    int("value", "The cluster's value. NULL while the state is unset."),
    text("source", "altered if set by `ALTER CLUSTER`, otherwise initial."),
    text("state", "applied, pending, failed, or unset until every node has started."),
    int("pending", "Replicas not known to run with the value."),
    text("detail", "What the change is doing or waiting for, or why it failed."),
];

async fn show_cluster(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.fresh_map().await;
    let reports = session.context.capacities().await;
    Ok(ClusterSetting::ALL.map(|setting| row(&map, &reports, setting)).into())
}

fn row(map: &PartitionMap, reports: &CapacityReports, setting: ClusterSetting) -> ResultRow {
    let goal = map.capacity_goal();
    let source = if map.altered_value(setting).is_some() { "altered" } else { "initial" };
    let (state, pending, detail) = match goal {
        Some(_) => progress(map, reports, setting),
        None => ("unset", 0, Some("not every node has started yet".to_owned())),
    };
    let value = goal.map(|goal| goal.values[setting]);
    vec![setting.name().into(), value.into(), source.into(), state.into(), pending.into(), detail.into()]
}

/// The state, the replicas that are not known to run with their value, and the first database that failed or is pending.
fn progress(
    map: &PartitionMap,
    reports: &CapacityReports,
    setting: ClusterSetting,
) -> (&'static str, usize, Option<String>) {
    let lacking = |database: &Database| {
        let wanted = map.capacity_goal_of(database).map(|goal| goal.values[setting]);
        let has =
            |copy: &CapacityReport| Some(copy.running[setting]) == wanted && copy.report.run.is_responsive();
        database.copies().filter(|id| !reports.get(id).is_some_and(has)).count()
    };
    let behind = map.databases.values().filter(|database| lacking(database) > 0);
    let steps = behind.filter_map(|database| Some((database, step_of(map, database, reports)?.1)));
    let Some((database, step)) = steps.min_by_key(|(_, step)| !matches!(step, RolloutStep::Failed(..)))
    else {
        return ("applied", 0, None);
    };
    let (state, what) = super::parameters::describe(map, &step);
    (state, map.databases.values().map(lacking).sum(), Some(format!("{} {what}", map.full_name(database))))
}
