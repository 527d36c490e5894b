//! Promise: `status` warns of wraparound and names its cause, writes stop while ids are left for elections, and an
//! operator reaches a database that cannot open.

use anyhow::ensure;
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, copies, driver, wait, with_cluster,
};

/// Dates a table and its database back in the catalog, instead of running two billion transactions.
async fn leave_ids(primary: &ReplicaRow, left: u64) -> anyhow::Result<()> {
    let now: u64 = copies::query(primary, "app", "SELECT txid_current()::text").await?.parse()?;
    let oldest = (now + (1 << 31) + left) % (1 << 32);
    let backdate = format!(
        "UPDATE pg_class SET relfrozenxid = '{oldest}' WHERE relname = 'old'; \
         UPDATE pg_database SET datfrozenxid = '{}' WHERE datname = 'app'",
        oldest - 1
    );
    for statement in [&backdate, "VACUUM other", "CHECKPOINT"] {
        copies::execute(primary, "app", statement).await?;
    }
    Ok(())
}

#[test]
fn wraparound_locks_nobody_out() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let (admin, session) = (cluster.admin().await?, cluster.nodes()[0].app().session().await?);
        session.run("CREATE TABLE old (n int); CREATE TABLE other (n int)").await?;
        session.run("BEGIN; LOCK old; PREPARE TRANSACTION 'forgotten'").await?;
        leave_ids(view.primary()?, 500_000_000).await?;
        admin
            .until_row("SHOW STATUS", &[("severity", "degraded"), ("next_step", "'forgotten'")], HEAL_LIMIT)
            .await?;

        leave_ids(view.primary()?, 8_000_000).await?;
        wait::until("writes are refused", HEAL_LIMIT, async || {
            let outcome = cluster.nodes()[0].app().session().await?.run("INSERT INTO other VALUES (1)").await;
            Ok(if format!("{outcome:?}").contains("transaction ids are running out") {
                Ok(())
            } else {
                Err(outcome)
            })
        })
        .await?;
        admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), HEAL_LIMIT).await?;

        let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        leave_ids(view.primary()?, 2_000_000).await?;
        // At once, before any periodic check has seen it.
        let refusal =
            admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), HEAL_LIMIT).await.err();
        ensure!(format!("{refusal:?}").contains("ids have run out"), "{refusal:?}");
        admin
            .until_row("SHOW STATUS", &[("severity", "critical"), ("detail", "1 million")], HEAL_LIMIT)
            .await?;
        let node = view.primary()?.node.clone();
        cluster.stop_node(&node).await?;
        cluster.start_node(&node).await?;
        for statement in ["ROLLBACK PREPARED 'forgotten'", "VACUUM"] {
            wait::until(statement, HEAL_LIMIT, async || Ok(as_superuser(cluster, statement).await)).await?;
        }
        cluster.admin().await?.until_row("SHOW STATUS", &[("state", "healthy")], HEAL_LIMIT).await?;
        cluster.nodes()[0].app().session().await?.run("INSERT INTO other VALUES (2)").await
    });
}

async fn as_superuser(cluster: &Cluster, statement: &str) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for node in cluster.nodes() {
        match AdminClient::open([node])
            .await?
            .rows(&format!("GRANT SUPERUSER ON {DEMO_DATABASE} REASON 'wraparound'"))
            .await
        {
            Ok(rows) => {
                let said = driver::psql(&rows[0].text("url")?, statement, HEAL_LIMIT).await?;
                ensure!(said.success, "{}", said.err);
                return Ok(());
            }
            Err(error) => errors.push(error),
        }
    }
    anyhow::bail!("no node gives a session: {errors:?}")
}
