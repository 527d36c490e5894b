//! Operators have roles, and their orders are recorded.

use super::logged;
use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{AdminClient, Cluster, DEMO_DATABASE, Endpoint, wait};

pub async fn outlast_a_restart(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    orders_are_checked_and_recorded(cluster).await?;
    cluster.stop_demo().await?;
    cluster.start_demo().await?;
    ensure!(log_in(cluster, "vera").await?.rows("SHOW OPERATORS").await?.len() == 2);
    Ok(())
}

async fn log_in(cluster: &Cluster, name: &str) -> anyhow::Result<AdminClient> {
    let session = Endpoint::new(cluster.node("n2")?.admin, name, "hidden", "quorate").session().await?;
    Ok(AdminClient { session })
}

/// n2 must not have taken an order before.
pub async fn orders_are_checked_and_recorded(cluster: &Cluster) -> anyhow::Result<()> {
    let node = cluster.node("n2")?;
    let admin = AdminClient::open([node]).await?;
    admin.rows("CREATE OPERATOR vera ROLE viewer PASSWORD 'hidden'").await?;
    admin.rows("CREATE OPERATOR otto ROLE operator PASSWORD 'hidden'").await?;
    let (vera, otto) = (log_in(cluster, "vera").await?, log_in(cluster, "otto").await?);
    let switch = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
    vera.nodes().await?;
    ensure!(vera.expect_error(&switch).await?.0 == "42501");
    ensure!(otto.expect_error("DROP DATABASE demo.app").await?.0 == "42501");
    ensure!(otto.expect_error("CREATE DATABASE demo.x SET extensions = 'dblink'").await?.0 == "42501");
    otto.expect_error("SWITCHOVER DATABASE demo.nothing").await?;
    otto.run_operation(&switch, HEAL_LIMIT).await?;

    let expected = [
        "admin 127.0.0.1 CREATE OPERATOR vera ROLE viewer PASSWORD '…' done",
        "admin 127.0.0.1 CREATE OPERATOR otto ROLE operator PASSWORD '…' done",
        "vera 127.0.0.1 SWITCHOVER DATABASE demo.app denied",
        "otto 127.0.0.1 DROP DATABASE demo.app denied",
        "otto 127.0.0.1 CREATE DATABASE demo.x SET extensions = 'dblink' denied",
        "otto 127.0.0.1 SWITCHOVER DATABASE demo.nothing failed: ",
        "otto 127.0.0.1 SWITCHOVER DATABASE demo.app began op",
    ];
    let elsewhere = AdminClient::open([cluster.node("n3")?]).await?;
    wait::until("another node tells the orders", HEAL_LIMIT, async || {
        let line = |row: &quorate_integration::admin::AdminRow| {
            ["operator", "client", "reason", "outcome"]
                .map(|name| row.text(name).unwrap_or_default())
                .join(" ")
        };
        let lines = Vec::from_iter(elsewhere.rows("SHOW EVENTS").await?.iter().map(line));
        let is_told = |order: &&str| lines.iter().any(|line| line.starts_with(order));
        Ok(if expected.iter().all(is_told) { Ok(()) } else { Err(lines) })
    })
    .await?;
    ensure!(
        logged(cluster, "n2", "outcome=")?.len() == expected.len()
            && logged(cluster, "n2", "hidden")?.is_empty()
    );

    admin.rows("ALTER OPERATOR vera ROLE admin; DROP OPERATOR otto").await?;
    vera.rows("CREATE TIER t").await?;
    let end = otto.session.wait_end(HEAL_LIMIT).await?;
    ensure!(end.code.as_deref() == Some("28000"), "a dropped operator: {end:?}");
    Ok(())
}
