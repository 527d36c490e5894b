//! Starts the tasks that apply the cluster's settings to real instances.

use super::bridges::{self, MapBridge};
use quorate_model::{NodeId, PartitionMap};
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::coordinator::rollout;
use quorate_transport::Peers;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(super) fn start(
    node: NodeId,
    map: &MapHandle,
    agent: &Agent,
    peers: Arc<Peers>,
    stop: &CancellationToken,
) {
    let (shared, leader) = (Arc::new(MapBridge(map.clone())), bridges::leader(map));
    let rollout = rollout::run(shared, leader, peers);
    let tasks = futures::future::join3(rollout, agent.clone().watch_replay(), log_ignored(node, map.watch()));
    tokio::spawn(stop.clone().run_until_cancelled_owned(tasks));
}

async fn log_ignored(node: NodeId, mut map: watch::Receiver<Arc<PartitionMap>>) {
    let mut logged = None;
    while let Ok(now) = map.wait_for(|map| map.ignored_file_values(node) != logged).await {
        logged = now.ignored_file_values(node);
        // The borrow blocks map updates, and writing the log may stall.
        drop(now);
        if let Some(ignored) = &logged {
            tracing::warn!(%node, "{ignored}; hint: remove the line, and change the value with ALTER CLUSTER");
        }
    }
}
