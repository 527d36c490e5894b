//! Promise: a switchover loses nothing and causes no error for clients that are idle or in short
//! transactions, with any protocol and through any node.

pub mod unlogged;

use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, nemesis, operations, size, wait,
    with_cluster,
};
use std::time::{Duration, Instant};

const SWITCH_LIMIT: Duration = Duration::from_secs(30);

#[test]
fn clients_do_not_notice_a_switchover() {
    switch_in_each_pool_mode(size::pick(1, 2));
}

#[test]
#[ignore = "make soak"]
fn soak_clients_do_not_notice_twelve_switchovers() {
    switch_in_each_pool_mode(6);
}

fn switch_in_each_pool_mode(rounds: usize) {
    // A transaction that a busy machine delays must not be aborted as a long one.
    let settings = vec![("drain_ms", "10000".to_owned())];
    with_cluster(ClusterOptions { settings, ..ClusterOptions::default() }, async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        ports[0].session().await?.run(unlogged::CREATE).await?;
        // The counts are coprime, so every style runs through every node.
        let plan = || LedgerPlan::over(&ports, ports.len() * Style::BRIEF.len()).styled(&Style::BRIEF);
        for mode in ["session", "transaction"] {
            let share = format!("ALTER DATABASE {DEMO_DATABASE} SET pool_mode = '{mode}'");
            cluster.admin().await?.rows(&share).await?;
            let ledger = Ledger::begin(plan()).await?;
            for round in 0..rounds {
                switch(cluster, round % 2 == 1).await?;
                ledger.progress(200, SWITCH_LIMIT).await?;
            }
            let verdict = ledger.end(&ports[0]).await?;
            eprintln!("pool_mode = {mode}: {verdict}");
            verdict.verify()?;
            ensure!(
                verdict.failed_count() == 0 && verdict.unknown_count() == 0,
                "writers saw errors with pool_mode = {mode}: {:?} {:?}",
                verdict.failed,
                verdict.unknown
            );
            ensure!(
                verdict.dropped.is_empty() && verdict.refused.is_empty(),
                "sessions were dropped or refused"
            );
            ensure!(verdict.read_errors.is_empty(), "readers saw errors: {:?}", verdict.read_errors);
        }
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        eprintln!("every copy: {}", copies::ledgers_agree(&view).await?);
        check_cancellation(cluster, &ports).await
    });
}

/// A switchover can be cancelled without effect until it pauses sessions.
async fn check_cancellation(cluster: &Cluster, ports: &[Endpoint]) -> anyhow::Result<()> {
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let ledger = Ledger::begin(LedgerPlan::over(ports, 4).styled(&Style::STATELESS)).await?;
    let stopped = nemesis::stop_checkpointer(before.primary()?)?;
    let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
    let operation = operations::begin(cluster.nodes(), &order, "to be taken back").await?;
    let admin = cluster.admin().await?;
    wait::until("it waits for the checkpoint", SWITCH_LIMIT, async || {
        let row = operations::row(&admin, &operation).await?;
        Ok(if row.text("step")?.contains("checkpoint") { Ok(()) } else { Err(row) })
    })
    .await?;
    ledger.progress(100, SWITCH_LIMIT).await?;
    ensure!(stopped.broken().is_empty(), "the pause did not hold: {:?}", stopped.broken());
    operations::cancel(&admin, &operation, SWITCH_LIMIT).await?;
    stopped.undo()?;
    ledger.progress(200, SWITCH_LIMIT).await?;
    let verdict = ledger.end(&ports[0]).await?;
    verdict.verify()?;
    let errors = verdict.failed_count() + verdict.unknown_count() + verdict.dropped.len();
    ensure!(errors == 0, "clients noticed: {verdict}");
    let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    ensure!(after.row.epoch == before.row.epoch, "something happened: {before:?} {after:?}");
    switch(cluster, size::pick(true, false)).await
}

/// To a named node, or to whichever the agent chooses.
async fn switch(cluster: &Cluster, named: bool) -> anyhow::Result<()> {
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let from = before.primary()?.node.clone();
    let to = before.secondaries().last().filter(|_| named).map(|r| r.node.clone());
    let order = match &to {
        Some(node) => format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {node}"),
        None => format!("SWITCHOVER DATABASE {DEMO_DATABASE}"),
    };
    let began = Instant::now();
    let admin = cluster.admin().await?;
    admin.run_operation(&order, SWITCH_LIMIT).await?;
    let took = began.elapsed();
    let warnings = unlogged::warnings(&admin);
    ensure!(warnings == [unlogged::WARNING], "{order} has warned of {warnings:?}");
    let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let now = after.primary()?.node.clone();
    eprintln!("{order}: {from} -> {now} in {took:?}");
    ensure!(now != from, "the primary stayed on {from}");
    ensure!(to.is_none_or(|to| to == now), "the primary went to {now}");
    Ok(())
}
