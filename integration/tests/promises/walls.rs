//! Promise: no tenant, no node and no stranger can hurt the others.

mod nodes;
mod operators;
mod passwords;
mod strangers;
pub mod tenants;

use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{Cluster, ClusterOptions, Endpoint};

const OTHER_DATABASE: &str = "other.app";

/// Every node then holds a copy of every database.
fn three_nodes() -> ClusterOptions {
    ClusterOptions { nodes: 3, ..ClusterOptions::default() }
}

async fn second_tenant(cluster: &Cluster) -> anyhow::Result<Endpoint> {
    let admin = cluster.admin().await?;
    admin.rows("CREATE SERVER other ADMIN other PASSWORD 'other'").await?;
    admin.run_operation(&format!("CREATE DATABASE {OTHER_DATABASE}"), OPERATION_LIMIT).await?;
    cluster.wait_healthy(OTHER_DATABASE, 3, HEAL_LIMIT).await?;
    Ok(Endpoint::new(cluster.nodes()[0].client, "other", "other", OTHER_DATABASE))
}

/// The lines of a node's log that hold `part`.
fn logged(cluster: &Cluster, node: &str, part: &str) -> anyhow::Result<Vec<String>> {
    let log = std::fs::read_to_string(cluster.demo_dir().join(node).join("log"))?;
    ensure!(!log.is_empty(), "{node} logs elsewhere");
    Ok(log.lines().filter(|line| line.contains(part)).map(str::to_owned).collect())
}
