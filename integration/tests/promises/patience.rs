//! Promise: a switchover can wait for a long transaction or give up, and a suspended failover does not happen.

use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, nemesis, operations, with_cluster,
};
use std::time::Duration;

#[test]
fn the_primary_moves_only_when_it_may() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let (admin, session) = (cluster.admin().await?, cluster.nodes()[0].app().session().await?);
        session.run("BEGIN; CREATE TABLE long_work (n int)").await?;
        let switchover = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");

        let refusal = admin.run_operation(&format!("{switchover} NO ABORT"), HEAL_LIMIT).await.err();
        ensure!(format!("{refusal:?}").contains("transaction"), "it did not give up: {refusal:?}");

        let operation =
            operations::begin(cluster.nodes(), &format!("{switchover} WAIT '10min'"), "patient").await?;
        admin.until_row("SHOW OPERATIONS", &[("step", "long transactions")], HEAL_LIMIT).await?;
        cluster.nodes()[1].app().session().await?.run("CREATE TABLE meanwhile (n int)").await?;
        session.run("COMMIT").await?;
        admin.wait_operation(&operation, HEAL_LIMIT).await?;
        session.run("TABLE long_work").await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(after.primary()?.node != before.primary()?.node, "the primary stayed");
        suspend(cluster, &after.primary()?.node).await
    });
}

async fn suspend(cluster: &Cluster, primary: &str) -> anyhow::Result<()> {
    let admin = AdminClient::open(&cluster.others(primary)).await?;
    admin.rows("ALTER CLUSTER SET failover = 'suspended'").await?;
    admin.until_row("SHOW STATUS", &[("code", "cluster_failover_suspended")], HEAL_LIMIT).await?;
    let epoch = admin.database(DEMO_DATABASE).await?.row.epoch;
    nemesis::kill_node(cluster, primary)?;
    admin.until_row("SHOW NODES", &[("node", primary), ("state", "down")], HEAL_LIMIT).await?;
    // A failover would have begun long before.
    tokio::time::sleep(Duration::from_secs(1)).await;
    ensure!(admin.database(DEMO_DATABASE).await?.row.epoch == epoch, "an election was held");
    let (_, refusal) = admin.expect_error(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}")).await?;
    ensure!(refusal.contains("failover is suspended"), "{refusal}");
    let explain = format!("explain {DEMO_DATABASE}");
    let said = quorate_integration::driver::quorate(cluster.others(primary)[0].admin, &explain, HEAL_LIMIT)
        .await?
        .err;
    ensure!(said.contains("Automatic failover is suspended"), "{said}");
    admin.rows("ALTER CLUSTER RESET failover").await?;
    cluster.wait_failover(DEMO_DATABASE, primary, HEAL_LIMIT).await.map(drop)
}
