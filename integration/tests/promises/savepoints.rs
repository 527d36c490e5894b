//! Promise: a copy needs no SQL to come back. PostgreSQL refuses connections on a standby that starts while a transaction
//! with many savepoints is open; such a copy still streams, votes and can be promoted.

use anyhow::ensure;
use quorate_integration::admin::DatabaseView;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::sql::TestSession;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, copies, nemesis, wait, with_cluster};

#[test]
fn copies_come_back_while_a_transaction_with_many_savepoints_is_open() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let app = cluster.nodes()[0].app();
        app.session().await?.run("CREATE TABLE t (n int)").await?;
        let (before, _open) = open_transaction(cluster).await?;

        for secondary in before.secondaries() {
            nemesis::kill_postmaster(secondary)?;
        }
        let back = wait::until("both secondaries run again", HEAL_LIMIT, async || {
            let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let is_new = view.secondaries().all(|now| before.secondaries().all(|old| old.pid != now.pid));
            Ok(if is_new { Ok(view) } else { Err(view) })
        })
        .await?;
        app.session().await?.run("INSERT INTO t VALUES (1)").await?;
        for secondary in back.secondaries() {
            let log = std::fs::read_to_string(secondary.data_directory.with_file_name("postgres.log"))?;
            let refusals = log.matches("not yet accepting connections").count();
            ensure!(refusals < 10, "probes fill the log: {refusals} refusals");
            let answer = copies::query(secondary, "postgres", "SELECT 'open'").await;
            ensure!(
                format!("{answer:?}").contains("not yet accepting"),
                "the fault had no effect: {answer:?}"
            );
        }

        // None of the three accepts a connection after this.
        cluster.kill_everything()?;
        cluster.start_demo().await?;
        app.session().await?.run("INSERT INTO t VALUES (2)").await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        // The standbys open at the next checkpoint that shows the transaction ended.
        copies::execute(after.primary()?, "postgres", "CHECKPOINT").await?;
        let rows = copies::agree(&after, "SELECT array_agg(n ORDER BY n)::text FROM t").await?;
        ensure!(rows == "{1,2}", "every copy holds {rows}");
        Ok(())
    });
}

/// Opens the transaction, and has every copy write a checkpoint that shows it.
async fn open_transaction(cluster: &Cluster) -> anyhow::Result<(DatabaseView, TestSession)> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let open = cluster.nodes()[0].app().session().await?;
    open.run(&format!("BEGIN; {}", "SAVEPOINT s; INSERT INTO t VALUES (0);".repeat(100))).await?;
    copies::execute(view.primary()?, "postgres", "CHECKPOINT").await?;
    cluster.nodes()[0].app().session().await?.run("CREATE TABLE after_checkpoint ()").await?;
    copies::agree(&view, "SELECT (to_regclass('after_checkpoint') IS NULL)::text").await?;
    for secondary in view.secondaries() {
        copies::execute(secondary, "postgres", "CHECKPOINT").await?;
    }
    Ok((view, open))
}
