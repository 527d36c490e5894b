//! Promise: readers see a failover only as a delay, a switchover loses no notification, and readers that have left keep
//! nobody out.

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::sessions::program::Segment;
use quorate_integration::sessions::wire::WireClient;
use quorate_integration::sql::{TestSession, expect_sqlstate};
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, nemesis, wait, with_cluster};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::timeout;

/// Of a client that times out.
const PATIENCE: Duration = Duration::from_millis(300);
const MISSED: &str = "notifications may have been missed";

#[test]
fn listeners_and_readers_follow_the_primary() {
    follow_the_primary(2);
}

#[test]
#[ignore = "make soak"]
fn soak_listeners_follow_ten_switchovers() {
    follow_the_primary(10);
}

fn follow_the_primary(switchovers: usize) {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let mut listeners = Vec::new();
        for node in cluster.nodes() {
            listeners.push(node.app().session().await?);
            listeners[listeners.len() - 1].run("LISTEN news").await?;
        }
        no_notification_is_lost(cluster, &listeners, switchovers).await.context("switchovers")?;
        only_reads_run_again(cluster).await.context("a failover")?;
        let is_warned = |one: &TestSession| one.notices().iter().any(|told| told.message() == MISSED);
        wait::until_true("every listener is warned", HEAL_LIMIT, || listeners.iter().all(is_warned)).await?;
        those_that_left_keep_nobody_out(cluster).await.context("clients that leave")
    });
}

async fn no_notification_is_lost(
    cluster: &Cluster,
    listeners: &[TestSession],
    switchovers: usize,
) -> anyhow::Result<()> {
    let (sender, admin) = (cluster.nodes()[0].app().session().await?, cluster.admin().await?);
    let is_over = AtomicBool::new(false);
    let send = async {
        let mut sent = Vec::new();
        while !is_over.load(Ordering::Relaxed) {
            sender.run(&format!("NOTIFY news, '{}'", sent.len())).await?;
            sent.push(sent.len().to_string());
        }
        anyhow::Ok(sent)
    };
    let switch = async {
        for _ in 0..switchovers {
            admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
            cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        }
        is_over.store(true, Ordering::Relaxed);
        Ok(())
    };
    let (sent, ()) = tokio::try_join!(send, switch)?;
    for listener in listeners {
        wait::until_true("the last one has come", HEAL_LIMIT, || listener.payloads().last() == sent.last())
            .await?;
        ensure!(listener.payloads() == sent, "{} of {} have come", listener.payloads().len(), sent.len());
        ensure!(listener.notices().is_empty(), "{:?}", listener.notices());
    }
    Ok(())
}

async fn only_reads_run_again(cluster: &Cluster) -> anyhow::Result<()> {
    let connect = async |node: usize| cluster.nodes()[node].app().session().await;
    let (simple, extended, writer, watcher) =
        (connect(0).await?, connect(1).await?, connect(2).await?, connect(0).await?);
    watcher
        .run(
            "CREATE TABLE t AS SELECT 7 AS n; \
             CREATE FUNCTION adds() RETURNS int LANGUAGE sql AS 'INSERT INTO t SELECT n FROM t RETURNING n'",
        )
        .await?;
    let (helper, calls_helper) =
        (connect(1).await?, "SELECT information_schema.quorate_act_for('nobody') FROM t");
    // All four wait for this lock, which the next primary does not have.
    watcher.run("BEGIN; LOCK t").await?;
    let kill = async {
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        let all_wait = async || Ok(watcher.value(waiting).await?.filter(|count| count == "4").ok_or(()));
        wait::until("the statements wait", HEAL_LIMIT, all_wait).await?;
        nemesis::kill_postmaster(cluster.admin().await?.database(DEMO_DATABASE).await?.primary()?)
    };
    let (first, second, written, helped, killed) = tokio::join!(
        simple.value("SELECT n FROM t"),
        extended.client.query_one("SELECT n + $1 FROM t", &[&1]),
        writer.value("SELECT adds()"),
        helper.value(calls_helper),
        kill
    );
    killed?;
    ensure!((first?.as_deref(), second?.get(0)) == (Some("7"), 8));
    expect_sqlstate(written, "08007", "a SELECT that writes")?;
    expect_sqlstate(helped, "08007", "a function of the daemon")?;
    ensure!(simple.value("SELECT count(*) FROM t").await?.as_deref() == Some("1"), "the write was repeated");
    Ok(())
}

async fn those_that_left_keep_nobody_out(cluster: &Cluster) -> anyhow::Result<()> {
    let (app, admin) = (cluster.nodes()[0].app(), cluster.admin().await?);
    admin
        .rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET pool_mode = 'transaction'; ALTER DATABASE {DEMO_DATABASE} SET pool_size = 2"))
        .await?;
    let send_and_leave = async |text: &str, says_so: bool| {
        let mut client = WireClient::connect(&app, &[]).await?;
        ensure!(
            timeout(PATIENCE, client.exchange(&[Segment::query(text.to_owned())])).await.is_err(),
            "{text} has ended"
        );
        if says_so {
            let _ = timeout(PATIENCE, client.end()).await;
        }
        anyhow::Ok(())
    };
    let session = app.session().await?;
    try_join_all((0..12).map(|at| send_and_leave("SELECT pg_sleep(600)", at % 3 > 0))).await?;
    send_and_leave("INSERT INTO t SELECT 8 FROM pg_sleep(2)", true).await?;
    let is_written = async || Ok(session.value("SELECT max(n) FROM t").await?.filter(|n| n == "8").ok_or(()));
    wait::until("the write has run", HEAL_LIMIT, is_written).await.map(drop)
}
