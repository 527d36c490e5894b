//! Faults that involve every node. Each returns a description.

use super::RECOVERY_LIMIT;
use crate::admin::DatabaseView;
use crate::nemesis::FaultMissed;
use crate::{Cluster, DEMO_DATABASE, copies, nemesis, wait};
use anyhow::Context;
use std::time::Duration;

const MAX_CONNECTIONS: &str = "SELECT current_setting('max_connections')";

fn names(cluster: &Cluster, first: usize) -> Vec<String> {
    cluster.nodes().iter().cycle().skip(first).take(cluster.nodes().len()).map(|n| n.name.clone()).collect()
}

pub async fn rolling_restart(cluster: &mut Cluster, first: usize) -> anyhow::Result<String> {
    let nodes = names(cluster, first);
    for node in &nodes {
        cluster.stop_node(node).await?;
        cluster.start_node(node).await?;
        cluster
            .wait_healthy(DEMO_DATABASE, 3, RECOVERY_LIMIT)
            .await
            .with_context(|| format!("after restarting {node}"))?;
    }
    Ok(format!("restarted {} in turn", nodes.join(", ")))
}

/// Kills every process. Unlike in a real power cut, writes that were not flushed survive.
pub async fn power_cut(cluster: &mut Cluster, first: usize, hold: Duration) -> anyhow::Result<String> {
    let nodes = names(cluster, first);
    let killed = nemesis::kill_nodes(cluster, &nodes)?;
    tokio::time::sleep(hold).await;
    for node in &nodes {
        cluster.launch_node(node)?;
    }
    for node in &nodes {
        cluster.wait_alive(node).await?;
    }
    Ok(format!("killed all nodes ({killed} processes) for {hold:?}"))
}

/// Raises and lowers `max_connections` in turn, and waits until every instance runs with the new value.
pub async fn change_settings(cluster: &Cluster, view: &DatabaseView, pick: usize) -> anyhow::Result<String> {
    let database = &view.row.database;
    let from: usize =
        copies::query(view.primary()?, database, MAX_CONNECTIONS).await.context(FaultMissed)?.parse()?;
    let to = (if from < 150 { 150 } else { 100 } + pick).to_string();
    let order = format!("ALTER CLUSTER SET max_connections = {to}");
    cluster.admin().await?.rows(&order).await.context(FaultMissed)?;
    wait::until(&order, RECOVERY_LIMIT, async || {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let view = cluster.admin().await?.database(DEMO_DATABASE).await?;
        let asked = view.replicas.iter().map(|replica| copies::query(replica, database, MAX_CONNECTIONS));
        let values = futures::future::try_join_all(asked).await?;
        Ok(if view.is_healthy_with(3) && values.iter().all(|value| *value == to) {
            Ok(())
        } else {
            Err((values, view))
        })
    })
    .await?;
    Ok(format!("changed max_connections from {from} to {to}"))
}
