//! Promise: FORCE RECOVER survives the death of its coordinator at any step, and the loss is recorded once.
//! One database per step loses its quorum, all at the same time.

use anyhow::{Context, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::failpoints::PassedSteps;
use quorate_integration::operations::{self, OPERATION_LIMIT};
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, leftovers, nemesis, size, wait, with_cluster,
};
use std::collections::BTreeSet;
use std::time::Duration;

const LOST_LIMIT: Duration = Duration::from_secs(40);

/// Each database, and the step at which the executor of its recovery is lost.
const RECOVER: &[(&str, &str)] = &[
    ("demo.app", "recover::after_claim"),
    ("demo.r1", "recover::after_asking"),
    ("demo.r2", "recover::after_recovering"),
    ("demo.r3", "recover::before_end"),
];

#[test]
fn a_forced_recovery_survives_its_executor() {
    with_cluster(ClusterOptions { failpoints: true, ..ClusterOptions::default() }, async |cluster| {
        let recoveries = size::pick(&RECOVER[..1], RECOVER);
        let admin = cluster.admin().await?;
        for (name, _) in &recoveries[1..] {
            admin.run_operation(&format!("CREATE DATABASE {name}"), OPERATION_LIMIT).await?;
        }
        // The map keeps its majority: of its three voters only one is lost.
        let rows = admin.nodes().await?;
        let role = |raft: &str| rows.iter().find(|r| r.raft == raft).map(|r| r.node.clone());
        let lost = [role("follower").context("a follower")?, role("learner").context("a learner")?];
        for (name, _) in recoveries {
            put_on(&admin, name, &lost).await?;
        }
        nemesis::kill_nodes(cluster, &lost)?;
        let alive = |cluster: &Cluster| -> Vec<Node> {
            cluster.nodes().iter().filter(|n| !lost.contains(&n.name)).cloned().collect()
        };
        for (name, _) in recoveries {
            wait::until("quorum lost", LOST_LIMIT, async || {
                let row = AdminClient::open(&alive(cluster)).await?.database(name).await?.row;
                Ok(if row.phase == "quorum lost" { Ok(()) } else { Err(row) })
            })
            .await?;
        }
        let mut passed = PassedSteps::default();
        for (name, point) in recoveries {
            let order = format!("FORCE RECOVER DATABASE {name} ACCEPT DATA LOSS");
            operations::run_with_crash(cluster, &lost, &order, point).await?;
            let view = AdminClient::open(&alive(cluster)).await?.database(name).await?;
            ensure!(view.row.epoch.starts_with("1."), "{view:?}");
            let aside: BTreeSet<&str> =
                view.replicas.iter().filter(|r| r.state == "quarantined").map(|r| r.node.as_str()).collect();
            ensure!(aside == lost.iter().map(String::as_str).collect(), "{view:?}");
            passed.collect(&alive(cluster)).await?;
        }
        passed.check_covered(&["recover"], &[&points()])?;
        for node in &lost {
            cluster.start_node(node).await?;
        }
        for (name, _) in recoveries {
            let view = cluster.admin().await?.database(name).await?;
            for replica in view.replicas.iter().filter(|r| r.state == "quarantined") {
                let order = format!("DROP REPLICA {name} {}", replica.replica);
                cluster.admin().await?.rows(&order).await?;
            }
        }
        for (name, _) in recoveries {
            cluster.wait_healthy(name, 3, HEAL_LIMIT).await?;
        }
        let events = cluster.admin().await?.rows("SHOW EVENTS").await?;
        let count = events.iter().filter(|e| e.text("event").is_ok_and(|e| e == "forced recovery")).count();
        ensure!(count == recoveries.len(), "{count} forced recoveries of {} databases", recoveries.len());
        leftovers::wait_clean(cluster).await
    });
}

fn points() -> Vec<&'static str> {
    RECOVER.iter().map(|(_, point)| *point).collect()
}

/// Puts a replica on each of these nodes and the primary on one of them. A surviving primary would cover
/// every fence set.
async fn put_on(admin: &AdminClient, name: &str, nodes: &[String]) -> anyhow::Result<()> {
    for node in nodes {
        let view = admin.database(name).await?;
        if view.replicas.iter().any(|r| r.node == *node) {
            continue;
        }
        let from = view.secondaries().find(|r| !nodes.contains(&r.node)).context("a copy to move")?;
        let order = format!("MOVE REPLICA {name} FROM {} TO {node}", from.node);
        admin.run_operation(&order, OPERATION_LIMIT).await?;
    }
    if !nodes.contains(&admin.database(name).await?.primary()?.node) {
        let order = format!("SWITCHOVER DATABASE {name} TO {}", nodes[0]);
        admin.run_operation(&order, OPERATION_LIMIT).await?;
    }
    Ok(())
}
