//! Promise: the previous release and this one form one cluster, so a rolling upgrade under load loses no
//! acknowledged commit.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, binaries, cluster_settings, copies, operations,
    wait, with_cluster,
};
use std::collections::BTreeSet;
use std::time::Duration;

const GAP_LIMIT: Duration = Duration::from_secs(20);

#[test]
fn a_cluster_is_restarted_node_by_node_from_the_release_before() {
    let Some(previous) = binaries::previous_release().unwrap() else { return };
    with_cluster(ClusterOptions { first: Some(previous), ..ClusterOptions::default() }, async |cluster| {
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let former = versions(cluster).await?;
        ensure!(former.len() == 1, "one release runs: {former:?}");
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        ledger.progress(200, GAP_LIMIT).await?;

        cluster.upgrade()?;
        let names: Vec<String> = cluster.nodes().iter().map(|n| n.name.clone()).collect();
        for (done, name) in names.iter().enumerate() {
            cluster.stop_node(name).await?;
            cluster.start_node(name).await?;
            cluster
                .wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT)
                .await
                .with_context(|| format!("after {name}"))?;
            ledger.progress(100, GAP_LIMIT).await?;
            if done == 1 {
                // With half of the nodes upgraded, statements, elections and replication cross releases.
                let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
                cluster.admin().await?.run_operation(&order, operations::OPERATION_LIMIT).await?;
                ensure!(versions(cluster).await?.len() == 2, "two releases run");
                let (code, _) = cluster.admin().await?.expect_error("CREATE TIER t").await?;
                ensure!(
                    code == "55000",
                    "a command that the old release cannot read was refused with {code}"
                );
            }
        }
        let now = versions(cluster).await?;
        ensure!(now.len() == 1 && now != former, "only the new release runs: {now:?} after {former:?}");
        cluster.admin().await?.rows("CREATE TIER t").await?;
        wait::until("the database's major is recorded", HEAL_LIMIT, async || {
            let row = cluster.admin().await?.rows("SHOW DATABASES").await?.remove(0);
            Ok(row.number::<u32>("postgres")?.ok_or(row))
        })
        .await?;
        cluster_settings::wait_for(cluster, "max_connections", 120, "applied").await?;

        ledger.progress(100, GAP_LIMIT).await?;
        let verdict = ledger.end(&ports[0]).await?;
        eprintln!("{verdict}");
        verdict.verify()?;
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        eprintln!("every copy: {}", copies::ledgers_agree(&view).await?);
        Ok(())
    });
}

async fn versions(cluster: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    cluster.admin().await?.rows("SHOW NODES").await?.iter().map(|row| row.text("version")).collect()
}
