//! Promise: a secondary that lost its disk never counts again. A replica with a new id replaces it, even if
//! the coordinator dies at any step.

use crate::coordinator_loss::{GAP_LIMIT, arrange, begin, end};
use crate::switchover_loss;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::failpoints::PassedSteps;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Ledger, failpoints, nemesis, size, with_cluster,
};
use std::time::Instant;

/// The steps: remove the lost replica, create a learner, make it a secondary.
const REBUILD: &[&str] = &[
    "stable::after_record_mark",
    "stable::before_record_join",
    "stable::after_record_join",
    "joint::after_barrier",
    "joint::after_record_stabilize",
    "stable::after_record_drop_replica",
    "stable::after_record_allocate",
    "stable::after_record_join*2",
    "joint::after_barrier*2",
    "joint::after_record_stabilize*2",
];

/// A primary that died with the coordinator is rewound, which `rewind` tests.
const RETURN: &[&str] = &["stable::prepare_source"];

#[test]
fn rebuilding_a_lost_disk_survives_the_coordinators_death() {
    with_cluster(ClusterOptions { failpoints: true, ..ClusterOptions::default() }, async |cluster| {
        let ledger = begin(cluster).await?;
        let mut passed = PassedSteps::default();
        for (round, point) in
            size::select(REBUILD, &["stable::after_record_allocate"]).into_iter().enumerate()
        {
            rebuild(cluster, &ledger, point, round % 2 == 1)
                .await
                .with_context(|| format!("lost at {point}, on the primary's node: {}", round % 2 == 1))?;
            passed.collect(cluster.nodes()).await?;
        }
        // Placing the primary for a round also passes the steps of a switchover.
        passed.check_covered(&["stable", "joint"], &[REBUILD, switchover_loss::BEFORE, RETURN])?;
        end(cluster, ledger).await
    });
}

async fn rebuild(cluster: &mut Cluster, ledger: &Ledger, point: &str, beside: bool) -> anyhow::Result<()> {
    let (leader, before) = arrange(cluster, beside).await?;
    let victim =
        before.secondaries().find(|r| r.node != leader.name).context("a secondary elsewhere")?.clone();
    failpoints::arm(&leader, point).await?;
    let harm = nemesis::lose_disk(&victim)?;
    failpoints::wait_dead(cluster, &leader, point).await?;
    let died = Instant::now();
    failpoints::leader_of(&cluster.others(&leader.name)).await?;
    cluster.start_node(&leader.name).await?;
    ledger.progress(20, GAP_LIMIT).await.context("no commits after the coordinator's loss")?;
    let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    ensure!(after.replicas.iter().all(|r| r.replica != victim.replica), "{} came back", victim.replica);
    eprintln!(
        "{point}{}: {} died {:.1} s after the loss; whole {:.1} s later",
        if beside { ", on the primary's node" } else { "" },
        leader.name,
        died.duration_since(harm.at).as_secs_f64(),
        died.elapsed().as_secs_f64()
    );
    Ok(())
}
