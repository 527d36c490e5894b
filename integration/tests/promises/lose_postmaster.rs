//! Promise: `kill -9` or `kill` of the primary's postmaster loses no acknowledged commit, and a client that
//! asks again meanwhile is held, not refused.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, driver, nemesis, process, size, wait,
    with_cluster,
};
use rustix::process::Signal;
use std::time::Duration;

/// Writes must resume well within the default hold time.
const GAP_LIMIT: Duration = Duration::from_secs(15);

/// Later rounds start from the result of earlier ones: another primary, a rejoined replica.
fn rounds() -> usize {
    size::pick(1, 3)
}

#[test]
fn no_commit_is_lost_and_nobody_is_refused() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        for round in 1..=rounds() {
            let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            ledger.progress(200, Duration::from_secs(20)).await?;
            let primary = before.primary()?;
            let harm = nemesis::kill_postmaster(primary)?;
            ledger.progress(200, GAP_LIMIT).await?;
            let gap = Duration::from_micros(ledger.now() - ledger.at(harm.at));
            let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            eprintln!(
                "round {round}: {} on {} killed; 200 more commits {gap:?} later; now {} on {}, epoch {} -> {}",
                primary.replica,
                primary.node,
                after.primary()?.replica,
                after.primary()?.node,
                before.row.epoch,
                after.row.epoch,
            );
            ensure!(after.row.epoch != before.row.epoch, "the epoch did not move");
        }
        shut_down(cluster, &ledger).await.context("SIGTERM")?;
        let verdict = ledger.end(&ports[0]).await?;
        eprintln!("{verdict}");
        verdict.verify()?;
        ensure!(verdict.refused.is_empty(), "clients were refused: {:?}", verdict.refused);
        ensure!(
            verdict.longest_gap().duration() < GAP_LIMIT,
            "nothing was committed for {:?}",
            verdict.longest_gap()
        );
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        eprintln!("every copy: {}", copies::ledgers_agree(&view).await?);
        recorded(cluster).await
    });
}

/// A smart shutdown refuses new sessions, and would wait for the ledger's for ever.
async fn shut_down(cluster: &Cluster, ledger: &Ledger) -> anyhow::Result<()> {
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    process::signal(before.primary()?.pid.context("the primary has no postmaster")?, Signal::TERM)?;
    let admin = cluster.admin().await?;
    wait::until("an election", GAP_LIMIT, async || {
        let epoch = admin.database(DEMO_DATABASE).await?.row.epoch;
        Ok(if epoch == before.row.epoch { Err(epoch) } else { Ok(()) })
    })
    .await?;
    cluster.nodes()[0].app().session().await?.run("CREATE TABLE after_shutdown (n int)").await?;
    ledger.progress(200, GAP_LIMIT).await
}

/// Every failover is an event with its reason and its steps, and a sample in the histograms.
async fn recorded(cluster: &Cluster) -> anyhow::Result<()> {
    let events = cluster.admin().await?.rows("SHOW EVENTS").await?;
    let mut failovers = 0;
    for event in events.iter().filter(|e| e.text("event").is_ok_and(|kind| kind == "failover")) {
        failovers += 1;
        eprintln!("event: {} {} {}", event.text("reason")?, event.text("reported_by")?, event.text("steps")?);
        ensure!(event.text("reason")?.len() > 5, "a failover without a reason: {event:?}");
        ensure!(event.optional("reported_by")?.is_some(), "nobody reported it: {event:?}");
        for step in ["fence", "promote", "barrier", "open"] {
            ensure!(event.text("steps")?.contains(step), "no time for {step}: {event:?}");
        }
    }
    ensure!(failovers >= rounds(), "{failovers} failovers among {} events", events.len());
    let mut histograms = 0;
    for node in cluster.nodes() {
        let (status, body) = driver::http_get(node.http, "/metrics").await?;
        ensure!(status == 200, "/metrics at {}: {status}", node.name);
        histograms += body.lines().filter(|l| l.contains("failover") && l.contains("_bucket{")).count();
    }
    ensure!(histograms > 0, "no node has a histogram of failover phases");
    Ok(())
}
