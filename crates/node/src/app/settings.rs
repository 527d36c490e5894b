//! Starts the tasks that apply the cluster's settings to real instances.

use super::bridges::{self, MapBridge};
use quorate_model::NodeId;
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::coordinator::rollout;
use quorate_tasks::{NextRun, Task, TaskResult, spawn_once};
use quorate_transport::Peers;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

pub(super) fn start(
    node: NodeId,
    map: &MapHandle,
    agent: &Agent,
    peers: Arc<Peers>,
    stop: &CancellationToken,
) {
    let rollout = rollout::run_on_changes(
        Arc::new(MapBridge(map.clone())),
        bridges::leader(map),
        peers,
        agent.report_changes(),
    );
    // These two register their own tasks.
    spawn_once("node.rollout", stop.clone().run_until_cancelled_owned(rollout));
    spawn_once("node.watch_replay", stop.clone().run_until_cancelled_owned(agent.clone().watch_replay()));
    Task::new("node.log_ignored_settings")
        .on_change("map", map.watch())
        .until(stop)
        .repeat((map.clone(), None), move |(map, logged)| Box::pin(log_ignored(node, map, logged)))
        .spawn();
}

async fn log_ignored(node: NodeId, map: &MapHandle, logged: &mut Option<String>) -> TaskResult {
    let now = map.last_known().ignored_file_values(node);
    if let Some(ignored) = now.as_ref().filter(|_| now != *logged) {
        tracing::warn!(%node, "{ignored}; hint: remove the line, and change the value with ALTER CLUSTER");
    }
    *logged = now;
    Ok(NextRun::OnTrigger)
}
