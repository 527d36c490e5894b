//! `SHOW CLUSTER`: the cluster's settings, and how far they are applied.

use super::StatementSpec;
use crate::result::{Column, ResultRow, int, text};
use crate::statement::StatementContext;
use quorate_model::{CapacityGoal, ClusterSetting, PartitionMap, ReplicaId, SqlError};
use quorate_reconfig_agent::decide::rollout::{CapacityReports, RolloutStep, next_step};

pub const SPEC: StatementSpec = show!(
    "CLUSTER",
    VIEWER,
    COLUMNS,
    show_cluster,
    "lists the PostgreSQL settings that all instances share, and the progress of changes"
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
        Some(goal) => progress(map, reports, goal, setting),
        None => ("unset", 0, Some("not every node has started yet".to_owned())),
    };
    let value = goal.map(|goal| goal.values[setting]);
    vec![setting.name().into(), value.into(), source.into(), state.into(), pending.into(), detail.into()]
}

/// The state, the replicas that are not known to run with the value, and the first database that failed or is pending.
fn progress(
    map: &PartitionMap,
    reports: &CapacityReports,
    goal: CapacityGoal,
    setting: ClusterSetting,
) -> (&'static str, usize, Option<String>) {
    let lacks = |id: &ReplicaId| {
        reports.get(id).is_none_or(|copy| {
            copy.running[setting] != goal.values[setting] || !copy.report.run.is_responsive()
        })
    };
    let pending = map.databases.values().flat_map(|database| database.copies()).filter(lacks).count();
    let behind = map.databases.values().filter(|database| database.copies().any(|id| lacks(&id)));
    let steps = behind.map(|database| (database, next_step(database, goal, reports)));
    let Some((database, step)) = steps.min_by_key(|(_, step)| !matches!(step, RolloutStep::Failed(..)))
    else {
        return ("applied", 0, None);
    };
    let (state, what) = match step {
        RolloutStep::Failed(node, why) => {
            let node = map.nodes.get(&node).map_or("?", |node| &node.name);
            (
                "failed",
                format!(
                    "keeps its values because of {node}: {why}; ALTER CLUSTER takes the change back or retries it"
                ),
            )
        }
        RolloutStep::Wait(why) => ("pending", format!("waits: {why}")),
        RolloutStep::Check(replica, _) => ("pending", format!("checks the values for {replica}")),
        RolloutStep::Restart(replica, _) => ("pending", format!("restarts {replica}")),
        RolloutStep::Switchover(_) | RolloutStep::Done => ("pending", "switches over".to_owned()),
    };
    (state, pending, Some(format!("{} {what}", map.full_name(database))))
}
