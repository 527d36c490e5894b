//! Promise: the coordinator may die at any step of a failover, on the primary's node or another. Its
//! successor finishes, no acknowledged commit is lost, and the database heals.

use anyhow::{Context, ensure};
use quorate_integration::admin::DatabaseView;
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::failpoints::PassedSteps;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, failpoints, leftovers, nemesis, size,
    with_cluster,
};
use std::time::{Duration, Instant};

/// From the coordinator's death to the next commits: another leader, another election.
pub const GAP_LIMIT: Duration = Duration::from_secs(30);

/// Each step of a failover.
pub const FAILOVER: &[&str] = &[
    "electing::before_record_elect",
    "electing::after_record_elect",
    "electing::after_fence",
    "electing::after_record_promote",
    "promoting::after_promote",
    "promoting::after_attach",
    "promoting::after_barrier",
    "promoting::after_open",
    "promoting::after_record_stabilize",
];

/// The further steps of a failover that has lost its voter. The tests of rewinds lose the coordinator there.
pub const REPAIR: &[&str] = &["promoting::after_prepare_source", "promoting::after_record_mark", ALLOCATION];
pub const ALLOCATION: &str = "promoting::after_record_allocate";

#[test]
fn the_loss_of_the_coordinator_in_a_failover_loses_nothing() {
    lose_coordinators(is_chosen_place);
}

#[test]
#[ignore = "make soak"]
fn soak_the_coordinator_of_a_failover_is_lost_in_both_places() {
    lose_coordinators(|_, _| true);
}

fn lose_coordinators(is_chosen: fn(usize, bool) -> bool) {
    with_cluster(ClusterOptions { failpoints: true, ..ClusterOptions::default() }, async |cluster| {
        let ledger = begin(cluster).await?;
        let mut passed = PassedSteps::default();
        for (beside, quick) in [(false, "promoting::after_promote"), (true, "electing::after_fence")] {
            for (step, point) in size::select(FAILOVER, &[quick]).into_iter().enumerate() {
                if !is_chosen(step, beside) {
                    continue;
                }
                failover(cluster, &ledger, point, beside)
                    .await
                    .with_context(|| format!("lost at {point}, on the primary's node: {beside}"))?;
                passed.collect(cluster.nodes()).await?;
            }
        }
        passed.check_covered(&["electing", "promoting"], &[FAILOVER, REPAIR])?;
        end(cluster, ledger).await
    });
}

/// The full run has each step once. Its seed chooses at which of them the coordinator is `beside` the primary.
pub fn is_chosen_place(step: usize, beside: bool) -> bool {
    !size::is_full() || beside == (step as u64 % 2 == size::seed() % 2)
}

pub async fn begin(cluster: &Cluster) -> anyhow::Result<Ledger> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let ports: Vec<Endpoint> = cluster.nodes().iter().map(Node::app).collect();
    Ledger::begin(LedgerPlan::over(&ports, 4).paced(Duration::from_millis(10))).await
}

pub async fn end(cluster: &Cluster, ledger: Ledger) -> anyhow::Result<()> {
    copies::close(cluster, ledger).await?;
    leftovers::wait_clean(cluster).await
}

/// Moves the primary onto the leader's node if `beside`, else off it. Returns the leader and the healthy
/// database.
pub async fn arrange(cluster: &Cluster, beside: bool) -> anyhow::Result<(Node, DatabaseView)> {
    cluster.admin().await?.wait_verdicts_ok(HEAL_LIMIT).await?;
    let leader = failpoints::leader(cluster).await?;
    let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    if (view.primary()?.node == leader.name) == beside {
        return Ok((leader, view));
    }
    let admin = cluster.admin().await?;
    if beside && !view.replicas.iter().any(|r| r.node == leader.name) {
        let from = &view.secondaries().next().context("a secondary")?.node;
        let order = format!("MOVE REPLICA {DEMO_DATABASE} FROM {from} TO {}", leader.name);
        admin.run_operation(&order, OPERATION_LIMIT).await?;
    }
    let order = match beside {
        true => format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {}", leader.name),
        false => format!("SWITCHOVER DATABASE {DEMO_DATABASE}"),
    };
    admin.run_operation(&order, OPERATION_LIMIT).await?;
    let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    ensure!((view.primary()?.node == leader.name) == beside, "{} leads, and {view:?}", leader.name);
    Ok((leader, view))
}

/// Checks that SHOW EVENTS has exactly one event for the start of this term.
pub async fn check_event(cluster: &Cluster, view: &DatabaseView) -> anyhow::Result<()> {
    let (term, _) = view.row.epoch.rsplit_once('.').context("an epoch without parts")?;
    let mut kinds = Vec::new();
    for event in cluster.admin().await?.rows("SHOW EVENTS").await? {
        let kind = event.text("event")?;
        let began = matches!(kind.as_str(), "failover" | "re-election" | "switchover");
        let epoch = event.text("epoch")?;
        if began && epoch.rsplit_once('.').is_some_and(|(of, _)| of == term) {
            kinds.push(kind);
        }
    }
    ensure!(kinds.len() == 1, "term {term} began with {kinds:?}");
    Ok(())
}

async fn failover(cluster: &mut Cluster, ledger: &Ledger, point: &str, beside: bool) -> anyhow::Result<()> {
    let (leader, before) = arrange(cluster, beside).await?;
    failpoints::arm(&leader, point).await?;
    let harm = nemesis::kill_postmaster(before.primary()?)?;
    failpoints::wait_dead(cluster, &leader, point).await?;
    let died = Instant::now();
    failpoints::leader_of(&cluster.others(&leader.name)).await?;
    // The dead node may hold the new primary, a second of three replicas. Then commits need its return.
    cluster.start_node(&leader.name).await?;
    ledger.progress(20, GAP_LIMIT).await.context("no commits after the coordinator's loss")?;
    let commits = died.elapsed();
    let whole = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    check_event(cluster, &whole).await?;
    eprintln!(
        "{point}{}: {} died {:.1} s after the fault; {:.1} s later commits, whole after {:.1} s",
        if beside { ", on the primary's node" } else { "" },
        leader.name,
        died.duration_since(harm.at).as_secs_f64(),
        commits.as_secs_f64(),
        died.elapsed().as_secs_f64()
    );
    Ok(())
}
