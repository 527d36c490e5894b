//! Reading sessions beside secondaries that lag or die, and readers that get in the way.

use super::{
    READING_NAME, count_up, expect_count, is_on_secondary, reader, replicas, until_on_secondary, writer,
};
use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::process::{self, OsProcess};
use quorate_integration::sql::{TestSession, expect_sqlstate};
use quorate_integration::{Cluster, DEMO_DATABASE, Endpoint, copies, nemesis, ports, size, wait};

/// Far more than the buffers between a backend and its client hold.
const ENDLESS_RESULT: &str = "SELECT filler, generate_series(1, 1000000000) FROM wide";
const HOLD_AND_SLEEP: &str =
    "SELECT n, pg_is_in_recovery(), pg_sleep(600 * pg_is_in_recovery()::int) FROM counter";

pub async fn lagging_secondaries(cluster: &Cluster) -> anyhow::Result<()> {
    let [primary, first, second] = replicas(cluster).await?;
    let readers = [reader(cluster, &primary).await?, reader(cluster, &first).await?];
    let writer = writer(cluster, &primary).await?;
    let in_transaction = transaction_on_secondary(cluster, &second).await?;
    let stopped = [nemesis::stop_replay(&first)?, nemesis::stop_replay(&second)?];
    let committed = count_up(&writer).await.context("a commit waits for replay")?;
    for reader in &readers {
        expect_count(reader, &committed).await?;
        ensure!(!is_on_secondary(reader).await?, "a secondary without the commit serves reads");
    }
    if size::is_full() {
        expect_sqlstate(
            in_transaction.value("SELECT n FROM counter").await,
            "40001",
            "a read in a transaction",
        )?;
    }
    for fault in &stopped {
        ensure!(fault.broken().is_empty(), "replay went on: {:?}", fault.broken());
        fault.undo()?;
    }
    in_transaction.run("ROLLBACK").await?;
    for reader in &readers {
        until_on_secondary(reader, true).await?;
    }
    Ok(())
}

pub async fn conflicts(cluster: &Cluster) -> anyhow::Result<()> {
    let [primary, secondary, other] = replicas(cluster).await?;
    let writer = writer(cluster, &primary).await?;
    let readers = [reader(cluster, &primary).await?, reader(cluster, &secondary).await?];
    let in_transaction = transaction_on_secondary(cluster, &secondary).await?;
    let conflict = async {
        until_waiting([&secondary, &other], "PgSleep", 2).await?;
        writer.run("BEGIN; LOCK counter; UPDATE counter SET n = n + 1; COMMIT").await
    };
    let (remote, local, conflict) =
        tokio::join!(readers[0].rows(HOLD_AND_SLEEP), readers[1].rows(HOLD_AND_SLEEP), conflict);
    conflict?;
    for rows in [remote?, local?] {
        ensure!(
            rows.len() == 1 && rows[0][1].as_deref() == Some("f"),
            "not repeated on the primary: {rows:?}"
        );
    }
    expect_sqlstate(
        in_transaction.value("SELECT 1").await,
        "40001",
        "a transaction with a conflicting lock",
    )?;
    in_transaction.run("ROLLBACK; SELECT 1").await
}

pub async fn stuck_reader(cluster: &Cluster) -> anyhow::Result<()> {
    let [primary, secondary, other] = replicas(cluster).await?;
    let stuck = transaction_on_secondary(cluster, &secondary).await?;
    let bystander = transaction_on_secondary(cluster, &secondary).await?;
    let _unread = stuck.client.simple_query_raw(ENDLESS_RESULT).await?;
    let _slow_export = bystander.client.simple_query_raw("SELECT generate_series(1, 1000000000)").await?;
    until_waiting([&secondary, &other], "ClientWrite", 2).await?;
    let writer = writer(cluster, &primary).await?;
    writer.run("BEGIN; LOCK wide; UPDATE counter SET n = n + 1; COMMIT").await?;
    let view = cluster.admin().await?.database(DEMO_DATABASE).await?;
    copies::agree(&view, "SELECT n::text FROM counter").await.context("replay stays blocked")?;
    let writing = "SELECT count(*)::text FROM pg_stat_activity WHERE query LIKE 'SELECT generate_series%'";
    ensure!(
        copies::query(&secondary, "app", writing).await? == "1",
        "a reader of other tables was terminated"
    );
    let pids = |all: &[ReplicaRow]| Vec::from_iter(all.iter().map(|replica| replica.pid));
    ensure!(
        pids(&replicas(cluster).await?) == pids(&[primary, secondary, other]),
        "an instance was restarted"
    );
    Ok(())
}

/// Each replica counts a role's connections by itself, so each further login is refused by one more of them.
pub async fn refused_logins(cluster: &Cluster) -> anyhow::Result<()> {
    let [primary, secondary, _] = replicas(cluster).await?;
    let role = "CREATE ROLE analyst LOGIN PASSWORD 'analyst' CONNECTION LIMIT 1; GRANT CONNECT ON DATABASE app TO analyst";
    writer(cluster, &primary).await?.run(role).await?;
    let analyst = Endpoint::new(cluster.node(&secondary.node)?.client, "analyst", "analyst", READING_NAME);
    let mut sessions = Vec::new();
    for number in 1..=3 {
        // A secondary that has lagged, as behind the stuck reader, takes no session until it passes a check.
        let session =
            wait::until(&format!("login {number}"), HEAL_LIMIT, async || Ok(analyst.session().await)).await?;
        // A transaction keeps the session on its replica.
        session.run("BEGIN; SELECT 1").await?;
        sessions.push(session);
    }
    expect_sqlstate(analyst.connect().await, "53300", "a login that every replica refuses").map(drop)
}

pub async fn lost_secondary(cluster: &Cluster) -> anyhow::Result<()> {
    let [primary, secondary, other] = replicas(cluster).await?;
    let writer = writer(cluster, &primary).await?;
    let reader = reader(cluster, &secondary).await?;
    let in_transaction = transaction_on_secondary(cluster, &secondary).await?;
    // The statement sleeps only where it runs first.
    let start = reader.value("SELECT pg_postmaster_start_time()").await?.context("no start time")?;
    let read =
        format!("SELECT n, pg_sleep(600 * (pg_postmaster_start_time() = '{start}')::int) FROM counter");
    let committed = count_up(&writer).await?;
    let kill = async {
        until_waiting([&secondary, &other], "PgSleep", 1).await?;
        nemesis::kill_postmaster(&secondary)
    };
    let (repeated, killed) = tokio::join!(reader.value(&read), kill);
    killed?;
    ensure!(repeated? == committed, "the repeated read is stale");
    expect_sqlstate(in_transaction.value("COMMIT").await, "40001", "a transaction on the lost secondary")
        .map(drop)
}

/// The node that was away returns with a read port, which this returns with the node's name.
pub async fn vacuum_goes_on(cluster: &mut Cluster) -> anyhow::Result<(String, u16)> {
    let [former, ..] = replicas(cluster).await?;
    until_slots_have_feedback(&former).await?;
    cluster
        .admin()
        .await?
        .run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT)
        .await?;
    let [primary, away, _] = replicas(cluster).await?;
    until_slots_have_feedback(&primary).await?;
    until_vacuum_can_remove_new_rows(cluster, &primary).await.context("after a switchover")?;

    cluster.stop_node(&away.node).await?;
    until_vacuum_can_remove_new_rows(cluster, &primary).await.context("with a secondary away")?;
    let config = cluster.node(&away.node)?.config.clone();
    let port = ports::free_one()?;
    let with_port = format!("[listen]\nreads = \"127.0.0.1:{port}\"\n");
    std::fs::write(&config, std::fs::read_to_string(&config)?.replace("[listen]\n", &with_port))?;
    cluster.start_node(&away.node).await?;
    replicas(cluster).await.map(|_| (away.node, port))
}

/// SIGSTOP stands for a C function that never looks at signals.
pub async fn frozen_readers(cluster: &Cluster) -> anyhow::Result<()> {
    let [primary, first, second] = replicas(cluster).await?;
    let mut sessions = Vec::new();
    let mut backends = Vec::new();
    for secondary in [&first, &second] {
        let session = transaction_on_secondary(cluster, secondary).await?;
        let pid = copies::query(
            secondary,
            "app",
            "SELECT pid::text FROM pg_locks WHERE relation = 'counter'::regclass",
        );
        backends.push(OsProcess::of(pid.await?.parse()?).context("the reader has no process")?);
        sessions.push(session);
    }
    process::stop(&backends)?;
    let writer = writer(cluster, &first).await?;
    writer.run("BEGIN; LOCK counter; COMMIT").await?;
    let committed = count_up(&writer).await?;
    nemesis::kill_node(cluster, &primary.node)?;
    expect_count(&writer, &committed).await?;
    count_up(&writer).await.context("no commit after the failover").map(drop)
}

/// The transaction holds a lock on the table `counter`, on the secondary of its entry node.
async fn transaction_on_secondary(cluster: &Cluster, secondary: &ReplicaRow) -> anyhow::Result<TestSession> {
    let session = reader(cluster, secondary).await?;
    wait::until("a transaction on that secondary", HEAL_LIMIT, async || {
        // A session moves only between requests, and outside a transaction.
        session.run("ROLLBACK").await?;
        session.run("BEGIN; SELECT n FROM counter").await?;
        let start = session.value("SELECT pg_postmaster_start_time()").await?;
        let there = copies::query(secondary, "app", "SELECT pg_postmaster_start_time()::text").await?;
        Ok((start == Some(there)).then_some(()).ok_or(()))
    })
    .await?;
    Ok(session)
}

async fn until_waiting(secondaries: [&ReplicaRow; 2], event: &str, backends: u32) -> anyhow::Result<()> {
    let query = format!("SELECT count(*)::text FROM pg_stat_activity WHERE wait_event = '{event}'");
    wait::until(&format!("{backends} readers wait in {event}"), HEAL_LIMIT, async || {
        let mut found = 0;
        for secondary in secondaries {
            found += copies::query(secondary, "app", &query).await?.parse::<u32>()?;
        }
        Ok(if found == backends { Ok(()) } else { Err(found) })
    })
    .await
}

async fn until_slots_have_feedback(primary: &ReplicaRow) -> anyhow::Result<()> {
    let query = "SELECT count(xmin)::text FROM pg_replication_slots WHERE active";
    wait::until("both secondaries send feedback", HEAL_LIMIT, async || {
        let count = copies::query(primary, "app", query).await?;
        Ok(if count == "2" { Ok(()) } else { Err(count) })
    })
    .await
}

async fn until_vacuum_can_remove_new_rows(cluster: &Cluster, primary: &ReplicaRow) -> anyhow::Result<()> {
    let writer = writer(cluster, primary).await?;
    let update = writer.value("UPDATE counter SET n = n + 1 RETURNING pg_current_xact_id()::xid").await?;
    let update = update.context("no transaction id")?;
    let holding = format!(
        "SELECT coalesce(string_agg(slot_name, ', '), '') FROM pg_replication_slots WHERE age(xmin) >= age('{update}'::xid)"
    );
    wait::until("no slot holds vacuum back", HEAL_LIMIT, async || {
        count_up(&writer).await?;
        let slots = copies::query(primary, "app", &holding).await?;
        Ok(if slots.is_empty() { Ok(()) } else { Err(slots) })
    })
    .await
}
