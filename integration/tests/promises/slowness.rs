//! Promise: a pause below `suspect_after_ms` fails nothing over, even on the map's leader, slow disks only make a
//! failover slow, and slow links only make results slow.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::nemesis::Pause;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Ledger, nemesis, throttling, wait, with_cluster,
};
use std::time::Duration;

/// Makes the map's leader the primary's node, and returns it with a ledger on the other nodes.
async fn load_beside_leader(cluster: &Cluster) -> anyhow::Result<(String, Ledger)> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let nodes = cluster.admin().await?.nodes().await?;
    let leader = nodes.into_iter().find(|node| node.raft == "leader").context("no leader")?.node;
    throttling::move_primary(cluster, DEMO_DATABASE, &leader).await?;
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let ports: Vec<_> = cluster.others(&leader).iter().map(|n| n.app()).collect();
    Ok((leader, Ledger::begin(LedgerPlan::over(&ports, 4).styled(&Style::STATELESS)).await?))
}

#[test]
fn a_failover_ends_on_slow_disks() {
    with_cluster(
        ClusterOptions { nodes: 3, slow_flushes: true, ..ClusterOptions::default() },
        async |cluster| {
            let (leader, ledger) = load_beside_leader(cluster).await?;
            cluster.slow_flushes()?.set(Duration::from_millis(150))?;
            nemesis::kill_node(cluster, &leader)?;
            cluster.wait_failover(DEMO_DATABASE, &leader, HEAL_LIMIT).await?;
            ledger.progress(10, HEAL_LIMIT).await?;
            ensure!(cluster.slow_flushes()?.count()? > 10, "the flushes were not slow");
            cluster.slow_flushes()?.set(Duration::ZERO)?;
            ledger.end(&cluster.others(&leader)[0].app()).await?.verify()
        },
    );
}

#[test]
fn commits_go_on_when_the_round_trip_outlasts_a_lease() {
    // So that no late heartbeat causes a failover.
    let settings = vec![("suspect_after_ms", "5000".to_owned())];
    with_cluster(
        ClusterOptions { nodes: 3, links: true, settings, ..ClusterOptions::default() },
        async |cluster| {
            let (primary, ledger) = load_beside_leader(cluster).await?;
            let (links, node) = (cluster.links().context("no links")?, cluster.node(&primary)?);
            links.delay_datagrams(&links.of(&primary), 250)?;
            // Until the last lease has expired.
            tokio::time::sleep(Duration::from_secs(1)).await;
            ledger.progress(50, HEAL_LIMIT).await?;
            let log = || std::fs::read_to_string(cluster.demo_dir().join(&primary).join("log"));
            ensure!(log()?.contains("leases do not arrive in time"), "the leases were not late");
            links.delay_datagrams(&links.of(&primary), 0)?;
            wait::until_true("leases count again", HEAL_LIMIT, || {
                log().is_ok_and(|log| log.contains("reads=Lease"))
            })
            .await?;
            ledger.end(&node.app()).await?.verify()
        },
    );
}

#[test]
#[ignore = "make test-all"]
fn a_pause_below_suspect_after_is_no_failure() {
    let settings = vec![("suspect_after_ms", "5000".to_owned())];
    with_cluster(ClusterOptions { nodes: 3, settings, ..ClusterOptions::default() }, async |cluster| {
        let (leader, ledger) = load_beside_leader(cluster).await?;
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let paused = nemesis::pause_node(cluster, &leader, Pause::Whole)?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        ensure!(paused.broken().is_empty(), "the pause did not hold: {:?}", paused.broken());
        paused.undo()?;
        // Until a suspicion from the pause would have come due.
        tokio::time::sleep(Duration::from_secs(5)).await;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(after.row.epoch == before.row.epoch, "an election was held: {after:?}");
        ledger.end(&cluster.others(&leader)[0].app()).await?.verify()
    });
}
