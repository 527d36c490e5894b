//! Promise: the coordinator may die at any step of a switchover, on the primary's node or another. Its
//! successor moves the primary to the requested node, and no acknowledged commit is lost.

use crate::coordinator_loss::{
    FAILOVER, GAP_LIMIT, REPAIR, arrange, begin, check_event, end, is_chosen_place,
};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::failpoints::PassedSteps;
use quorate_integration::operations;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, Ledger, size, with_cluster};

/// The steps before the election. Those of a failover follow.
pub const BEFORE: &[&str] = &[
    "switchover::before_claim",
    "switchover::after_claim",
    "switchover::after_checkpointing",
    "stable::after_checkpoint",
    "switchover::after_switching",
    "switching::after_retire",
];
const AFTER: &[&str] = &["switchover::before_end", "switchover::after_end"];

#[test]
fn the_loss_of_the_coordinator_in_a_switchover_loses_nothing() {
    lose_coordinators(is_chosen_place);
}

#[test]
#[ignore = "make soak"]
fn soak_the_coordinator_of_a_switchover_is_lost_in_both_places() {
    lose_coordinators(|_, _| true);
}

fn lose_coordinators(is_chosen: fn(usize, bool) -> bool) {
    with_cluster(ClusterOptions { failpoints: true, ..ClusterOptions::default() }, async |cluster| {
        let ledger = begin(cluster).await?;
        let mut passed = PassedSteps::default();
        // The switching step records the election itself.
        let elects = FAILOVER.iter().filter(|point| **point != "electing::before_record_elect");
        let points: Vec<&str> = BEFORE.iter().chain(elects).chain(AFTER).copied().collect();
        for (step, point) in size::select(&points, &["switching::after_retire"]).into_iter().enumerate() {
            for beside in [false, true].into_iter().filter(|beside| is_chosen(step, *beside)) {
                switchover(cluster, &ledger, point, beside)
                    .await
                    .with_context(|| format!("lost at {point}, on the primary's node: {beside}"))?;
                passed.collect(cluster.nodes()).await?;
            }
        }
        let scopes = ["electing", "promoting", "switching", "switchover"];
        passed.check_covered(&scopes, &[BEFORE, FAILOVER, REPAIR, AFTER])?;
        end(cluster, ledger).await
    });
}

async fn switchover(cluster: &mut Cluster, ledger: &Ledger, point: &str, beside: bool) -> anyhow::Result<()> {
    let (leader, before) = arrange(cluster, beside).await?;
    // The target must survive, so that the coordinator's death is the only fault.
    let target = before.secondaries().find(|r| r.node != leader.name).context("a target")?.node.clone();
    let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {target}");
    operations::run_with_crash(cluster, &[], &order, point).await?;
    ledger.progress(20, GAP_LIMIT).await.context("no commits after the coordinator's loss")?;
    let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    check_event(cluster, &after).await?;
    ensure!(after.primary()?.node == target, "the primary is on {}, not {target}", after.primary()?.node);
    Ok(())
}
