//! Promise: MOVE REPLICA survives the death of its coordinator at any step, takes effect once and leaves
//! nothing behind. Neither does a cancelled operation.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::failpoints::PassedSteps;
use quorate_integration::operations::{self, OPERATION_LIMIT};
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, failpoints, leftovers, size, with_cluster,
};
use std::collections::BTreeSet;

const MOVE: &[&str] = &[
    "move::before_claim",
    "move::after_claim",
    "move::after_copying",
    "move::after_exchanging",
    "joint::after_barrier",
    "joint::after_record_stabilize",
    "move::after_discarding",
    "move::before_end",
    "move::after_end",
];

/// The rollback steps of a move and a create.
const BACK: &[&str] = &["move::after_taking_back", "create::after_deleting"];

#[test]
fn moving_and_cancelling_survive_their_executor() {
    with_cluster(ClusterOptions { failpoints: true, ..ClusterOptions::default() }, async |cluster| {
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let mut passed = PassedSteps::default();
        for point in size::select(MOVE, &["move::after_exchanging"]) {
            separate_primary_and_leader(cluster).await?;
            let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let (from, to) = a_move(cluster).await?;
            let order = format!("MOVE REPLICA {DEMO_DATABASE} FROM {from} TO {to}");
            operations::run_with_crash(cluster, &[], &order, point).await?;
            let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let nodes: BTreeSet<&str> = after.replicas.iter().map(|r| r.node.as_str()).collect();
            ensure!(nodes.contains(to.as_str()) && !nodes.contains(from.as_str()), "{point}: {nodes:?}");
            let is_kept = |id: &str| after.replicas.iter().any(|r| r.replica == id);
            let kept = before.replicas.iter().filter(|r| is_kept(&r.replica)).count();
            ensure!(kept == 2, "{point}: other replicas were rebuilt: {before:?} {after:?}");
            leftovers::wait_clean(cluster).await.context(point)?;
            passed.collect(cluster.nodes()).await?;
        }
        // The copy must not end before the cancellation arrives.
        cluster
            .admin()
            .await?
            .rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET copy_rate = '1MB/s'"))
            .await?;
        for point in size::select(&[None, Some(BACK[0])], &[None]) {
            cluster.admin().await?.wait_verdicts_ok(HEAL_LIMIT).await?;
            separate_primary_and_leader(cluster).await?;
            let (from, to) = a_move(cluster).await?;
            cancelled(cluster, &format!("MOVE REPLICA {DEMO_DATABASE} FROM {from} TO {to}"), point).await?;
        }
        cluster.admin().await?.rows(&format!("ALTER DATABASE {DEMO_DATABASE} RESET copy_rate")).await?;
        for point in size::select(&[None, Some(BACK[1])], &[]) {
            cancelled(cluster, "CREATE DATABASE demo.never", point).await?;
        }
        passed.collect(cluster.nodes()).await?;
        passed.check_covered(&["move", "joint"], &[MOVE, BACK])?;
        if size::is_full() { what_cannot_be_cancelled(cluster).await } else { Ok(()) }
    });
}

/// The primary must not die with the coordinator, or the replica to be moved could be promoted.
async fn separate_primary_and_leader(cluster: &Cluster) -> anyhow::Result<()> {
    let leader = failpoints::leader(cluster).await?;
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    if view.primary()?.node == leader.name {
        let admin = cluster.admin().await?;
        admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
    }
    Ok(())
}

/// A secondary's node, and one without a copy.
async fn a_move(cluster: &Cluster) -> anyhow::Result<(String, String)> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let from = view.secondaries().next().context("a secondary")?.node.clone();
    let held: BTreeSet<&str> = view.replicas.iter().map(|r| r.node.as_str()).collect();
    let to = cluster.nodes().iter().find(|n| !held.contains(n.name.as_str())).context("a free node")?;
    Ok((from, to.name.clone()))
}

/// Starts and cancels an operation. With `point`, the coordinator dies there during the rollback.
async fn cancelled(cluster: &mut Cluster, order: &str, point: Option<&str>) -> anyhow::Result<()> {
    let what = format!("{order}, cancelled, and its executor lost at {point:?}");
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let leader = failpoints::leader(cluster).await?;
    let others = cluster.others(&leader.name);
    if let Some(point) = point {
        failpoints::arm(&leader, point).await?;
    }
    let operation = operations::begin(&others, order, &what).await?;
    let admin = AdminClient::open(&others).await?;
    admin.rows(&format!("CANCEL OPERATION {operation}")).await?;
    if let Some(point) = point {
        failpoints::wait_dead(cluster, &leader, point).await.with_context(|| what.clone())?;
        cluster.start_node(&leader.name).await?;
    }
    let admin = AdminClient::open(&others).await?;
    operations::wait_cancelled(&admin, &operation, OPERATION_LIMIT).await.with_context(|| what.clone())?;
    let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    leftovers::wait_clean(cluster).await.with_context(|| what.clone())?;
    let ids = |v: &quorate_integration::admin::DatabaseView| -> BTreeSet<String> {
        v.replicas.iter().map(|r| r.replica.clone()).collect()
    };
    ensure!(ids(&before) == ids(&after), "{what}, and yet: {before:?} {after:?}");
    let left = admin.databases().await?;
    ensure!(left.len() == 1, "{what}, and yet: {left:?}");
    eprintln!("{what}");
    Ok(())
}

async fn what_cannot_be_cancelled(cluster: &Cluster) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    admin.run_operation("CREATE DATABASE demo.brief", OPERATION_LIMIT).await?;
    let drop =
        admin.rows("DROP DATABASE demo.brief PURGE").await?.first().context("none")?.text("operation")?;
    let (code, message) = admin.expect_error(&format!("CANCEL OPERATION {drop}")).await?;
    ensure!(code == "55000", "a drop was cancelled, or: {message}");
    admin.wait_operation(&drop, OPERATION_LIMIT).await?;
    leftovers::wait_clean(cluster).await
}
