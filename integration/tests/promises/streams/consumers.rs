//! A subscription elsewhere, JDBC and psycopg2 follow the ledger through a failover and a switchover.

use crate::coordinator_loss::{GAP_LIMIT, begin};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::{self, LedgerRow};
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::stream::{LedgerStream, compare};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, binaries, driver, driver_programs, wait, with_cluster,
};
use std::time::Duration;
use tokio::process::Command;

fn rows_in(text: &str) -> Vec<LedgerRow> {
    let row =
        |line: &str| line.split_once(' ').and_then(|(client, seq)| client.parse().ok().zip(seq.parse().ok()));
    text.lines().filter_map(row).collect()
}

#[test]
#[ignore = "make test-all"]
fn other_programs_consume() {
    consume_on(None);
}

#[test]
#[ignore = "make soak"]
fn soak_other_programs_consume_on_later_majors() {
    for major in [16, 17, 18] {
        consume_on(Some(major));
    }
}

fn consume_on(major: Option<u32>) {
    let pg_bin = major.map(|major| binaries::postgres_major(major).unwrap());
    with_cluster(ClusterOptions { nodes: 3, pg_bin, ..ClusterOptions::default() }, async |cluster| {
        consume(cluster, major).await.with_context(|| format!("on {major:?}"))
    });
}

async fn consume(cluster: &Cluster, major: Option<u32>) -> anyhow::Result<()> {
    let (ports, app) = (super::enable(cluster).await?, cluster.nodes()[0].app());
    let (session, feed) = (app.session().await?, &ports[1]);
    // As Debezium sends it.
    let publish = "SET statement_timeout = 90000\\; CREATE PUBLICATION everything FOR ALL TABLES;";
    let published = driver::psql(&format!("{}?replication=database", app.url()), publish, HEAL_LIMIT).await?;
    ensure!(published.success, "{published:?}");
    // Only the system's major has wal2json here.
    let plugin = if major.is_none() { "wal2json" } else { "test_decoding" };
    for (slot, plugin) in [("java", "pgoutput"), ("python", plugin)] {
        session.run(&format!("SELECT pg_create_logical_replication_slot('{slot}', '{plugin}')")).await?;
    }
    let mut stream = LedgerStream::create(feed, "program").await?;
    stream.start(&ports, "program");
    let ledger = begin(cluster).await?;
    session.run("GRANT SELECT ON ledger TO feed").await?;

    let retry = [("wal_retrieve_retry_interval".to_owned(), "200ms".to_owned())];
    let subscriber = PlainCluster::alone_of_major(major, &retry)?;
    subscriber.sql("app", "CREATE TABLE ledger (client int, seq bigint, PRIMARY KEY (client, seq))")?;
    let connection = feed.url();
    subscriber.sql(
        "app",
        &format!("CREATE SUBSCRIPTION warehouse CONNECTION '{connection}' PUBLICATION everything"),
    )?;

    let sources = binaries::sources().join("drivers/streams");
    let mut python = Command::new(binaries::python()?);
    python.arg(sources.join("consume.py")).args([&feed.url(), "python", plugin]);
    let mut java = Command::new(binaries::system("java")?);
    java.arg("-cp").arg(driver_programs::jdbc().context("no JDBC: run scripts/setup --drivers")?);
    java.arg(sources.join("Consume.java"))
        .arg(format!("jdbc:postgresql://{}:{}/{}", feed.host, feed.port, feed.database));
    java.args([&feed.user, &feed.password, "java", "everything"]);
    let disturb = async {
        let admin = cluster.admin().await?;
        for slot in ["java", "python", "warehouse"] {
            let is_active =
                format!("SELECT 1 FROM pg_replication_slots WHERE slot_name = '{slot}' AND active");
            wait::until(slot, HEAL_LIMIT, async || Ok(session.value(&is_active).await?.ok_or("inactive")))
                .await?;
        }
        super::kill_primary(cluster).await?;
        ledger.progress(200, GAP_LIMIT).await?;
        cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
        ledger.progress(200, GAP_LIMIT).await?;
        ledger.end(&app).await?.verify()?;
        app.session().await?.run("SELECT pg_logical_emit_message(true, 'ledger', 'stop'::text)").await
    };
    let limit = Duration::from_secs(180);
    let (python, java, ()) =
        tokio::try_join!(driver::run(python, "", limit), driver::run(java, "", limit), disturb)?;
    let present = ledger::present(&app).await?;
    for output in [python, java] {
        ensure!(
            output.success && !output.err.is_empty(),
            "it has failed, or was never interrupted: {}",
            output.err
        );
        compare(&rows_in(&output.out), &present)?;
    }
    stream.verify(&app).await?;
    wait::until("the subscription", HEAL_LIMIT, async || {
        Ok(compare(&rows_in(&subscriber.sql("app", "SELECT client || ' ' || seq FROM ledger")?), &present))
    })
    .await?;
    subscriber.sql("app", "DROP SUBSCRIPTION warehouse").map(drop)
}
