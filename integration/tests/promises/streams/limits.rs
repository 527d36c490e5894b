//! What a consumer may not do, and the slots that are lost.

use crate::applications::{expect, login};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::stream::{self, LedgerStream};
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, backups, copies, driver, nemesis, wait,
    with_cluster,
};
use std::time::{Duration, Instant, SystemTime};
use tokio_postgres::types::PgLsn;

/// Sends the command on a replication connection.
pub async fn refused(port: &Endpoint, command: &str, reason: &str) -> anyhow::Result<()> {
    let output = driver::psql(&format!("{}?replication=database", port.url()), command, HEAL_LIMIT).await?;
    ensure!(!output.success && output.err.contains(reason), "{command}: {output:?}");
    Ok(())
}

pub async fn a_consumer_is_confined(app: &Endpoint, feed: &Endpoint) -> anyhow::Result<()> {
    app.session()
        .await?
        .run("CREATE ROLE plain LOGIN PASSWORD 'plain'; GRANT CONNECT ON DATABASE app TO plain")
        .await?;
    let plain = login(app, "plain@demo", "plain");
    refused(&plain, "IDENTIFY_SYSTEM", "replication").await?;
    refused(feed, "BASE_BACKUP", "physical replication").await?;
    refused(feed, "DROP_REPLICATION_SLOT r2", "reserved").await?;
    for (port, call, code) in [
        (&plain, "pg_drop_replication_slot('away')", "42501"),
        (feed, "pg_drop_replication_slot('r2')", "42501"),
        (feed, "pg_replication_slot_advance('quorate_anchor', pg_current_wal_lsn())", "42501"),
        (feed, "pg_create_physical_replication_slot('mine', true)", "42501"),
        (feed, "pg_create_logical_replication_slot('mine', 'plpgsql')", "0A000"),
    ] {
        expect_sqlstate(port.session().await?.rows(&format!("SELECT {call}")).await, code, call)?;
    }
    Ok(())
}

async fn retained_mb(admin: &AdminClient, slot: &str) -> anyhow::Result<u64> {
    let row = admin.until_row("SHOW SLOTS", &[("slot", slot)], HEAL_LIMIT).await?;
    Ok(row.number::<u64>("retained_bytes")?.unwrap_or(u64::MAX) >> 20)
}

/// PostgreSQL lets go of a slot's WAL only at a record that it writes every 15 s.
async fn until_current(admin: &AdminClient, live: &LedgerStream, app: &Endpoint) -> anyhow::Result<()> {
    let session = app.session().await?;
    let written: PgLsn = session.client.query_one("SELECT pg_current_wal_lsn()", &[]).await?.try_get(0)?;
    wait::until("a slot that is current", HEAL_LIMIT, async || {
        live.drain(app).await?;
        // A row can be a second old, and so from before the last write.
        let row = admin.until_row("SHOW SLOTS", &[("slot", "live")], HEAL_LIMIT).await?;
        let is_recent = row.text("confirmed_lsn")?.parse().is_ok_and(|confirmed: PgLsn| confirmed >= written);
        let is_current = row.number::<u64>("retained_bytes")?.is_some_and(|bytes| bytes < 16 << 20);
        Ok(if is_recent && is_current { Ok(()) } else { Err(row) })
    })
    .await
}

/// The slot `away` has no consumer.
pub async fn an_abandoned_slot_is_lost_alone(
    cluster: &Cluster,
    live: &LedgerStream,
    feed: &Endpoint,
) -> anyhow::Result<()> {
    let (admin, app) = (cluster.admin().await?, cluster.nodes()[0].app());
    let off = format!("ALTER DATABASE {DEMO_DATABASE} RESET logical");
    ensure!(admin.expect_error(&off).await?.0 == "55006");
    admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET slot_retention = '64MB'")).await?;
    let fill =
        "SELECT pg_logical_emit_message(true, 'fill', repeat('x', 1000000)) FROM generate_series(1, 36)";
    app.session().await?.run(fill).await?;
    until_current(&admin, live, &app).await?;
    app.session().await?.run(fill).await?;
    is_lost(cluster, (DEMO_DATABASE, feed), "away").await?;
    admin.until_row("SHOW SLOTS", &[("slot", "live"), ("state", "active")], HEAL_LIMIT).await?;
    let primary = cluster.node(&admin.database(DEMO_DATABASE).await?.primary()?.node)?;
    let page = driver::http_get(primary.http, "/metrics").await?.1;
    for name in ["lag", "retained", "limit"].map(|name| format!("quorate_slot_{name}_bytes{{")) {
        ensure!(page.lines().any(|line| line.starts_with(&name) && line.contains("live")), "no {name}");
    }
    live.drain(&app).await.map(drop)
}

/// Everything tells that the slot is lost, until it is dropped.
pub async fn is_lost(
    cluster: &Cluster,
    (database, feed): (&str, &Endpoint),
    slot: &str,
) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    admin.until_row("SHOW SLOTS", &[("slot", slot), ("state", "lost")], HEAL_LIMIT).await?;
    admin.until_row("SHOW EVENTS", &[("event", "slot lost"), ("reason", slot)], HEAL_LIMIT).await?;
    refused(feed, &format!("START_REPLICATION SLOT {slot} LOGICAL 0/0"), "is lost").await?;
    let peek = format!("SELECT pg_logical_slot_peek_changes('{slot}', NULL, 1)");
    expect_sqlstate(feed.session().await?.rows(&peek).await, "55000", &peek)?;
    let primary = cluster.node(&admin.database(database).await?.primary()?.node)?;
    wait::until("the metric", HEAL_LIMIT, async || {
        let metrics = driver::http_get(primary.http, "/metrics").await?.1;
        let lines = Vec::from_iter(
            metrics.lines().filter(|line| line.starts_with("quorate_slot_lost")).map(str::to_owned),
        );
        Ok(if lines.iter().any(|line| line.contains(slot) && line.ends_with(" 1")) {
            Ok(())
        } else {
            Err(lines)
        })
    })
    .await?;
    admin.rows(&format!("DROP SLOT {slot} OF {database}")).await?;
    LedgerStream::create(feed, slot).await.map(drop)
}

#[test]
#[ignore = "make test-all"]
fn a_restore_loses_the_slots_loudly() {
    with_cluster(ClusterOptions { nodes: 3, archive: true, ..ClusterOptions::default() }, async |cluster| {
        let (ports, admin) = (super::enable(cluster).await?, cluster.admin().await?);
        LedgerStream::create(&ports[0], "before").await?;
        admin.rows_within(&format!("BACKUP DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
        admin
            .run_operation(&format!("RESTORE DATABASE {DEMO_DATABASE} TO demo.again"), OPERATION_LIMIT)
            .await?;
        admin.rows(&format!("DROP SLOT before OF {DEMO_DATABASE}")).await?;
        is_lost(cluster, ("demo.again", &ports[0].with_database("again")), "before").await?;

        // The restored state has never had this slot.
        let moment = backups::as_of(SystemTime::now());
        LedgerStream::create(&ports[0], "later").await?;
        backups::restore(&admin, &format!("{DEMO_DATABASE} IN PLACE {moment}")).await?;
        is_lost(cluster, (DEMO_DATABASE, &ports[0]), "later").await?;
        // The original still has it, but its consumer has followed another history.
        admin.rows_within(&format!("UNDO RESTORE DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
        is_lost(cluster, (DEMO_DATABASE, &ports[0]), "later").await
    });
}

#[test]
#[ignore = "make test-all"]
fn slots_outlast_a_failed_read_failovers_and_rebuilds() {
    let limit = Some(Duration::from_secs(600));
    with_cluster(ClusterOptions { nodes: 3, limit, ..ClusterOptions::default() }, async |cluster| {
        let ports = super::enable(cluster).await?;
        let admin = cluster.admin().await?;
        a_read_by_sql_that_fails_consumes_nothing(cluster, &ports).await.context("a failed read")?;
        drop_slots(cluster, &["polled"]).await?;

        after_a_failover_a_slot_retains_only_its_own_wal(cluster, &ports).await.context("retained WAL")?;
        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} RESET slot_retention")).await?;
        drop_slots(cluster, &["away", "live"]).await?;
        cluster.nodes()[0].app().session().await?.run("DROP TABLE filler").await?;

        a_standby_without_sql_gets_the_slots(cluster, &ports).await.context("standbys without SQL")
    });
}

async fn drop_slots(cluster: &Cluster, slots: &[&str]) -> anyhow::Result<()> {
    cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let admin = cluster.admin().await?;
    for slot in slots {
        admin.rows(&format!("DROP SLOT {slot} OF {DEMO_DATABASE}")).await?;
    }
    Ok(())
}

/// A new primary makes each slot from one that is as far back as the slowest.
async fn after_a_failover_a_slot_retains_only_its_own_wal(
    cluster: &Cluster,
    ports: &[Endpoint],
) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    let app = cluster.nodes()[0].app();
    admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET slot_retention = '128MB'")).await?;
    LedgerStream::create(&ports[0], "away").await?;
    let mut live = LedgerStream::create(&ports[0], "live").await?;
    live.start(ports, "live");
    app.session()
        .await?
        .run("CREATE TABLE filler AS SELECT repeat('x', 1000) FROM generate_series(1, 60000)")
        .await?;
    until_current(&admin, &live, &app).await?;
    live.stop().await;
    super::kill_primary(cluster).await?;
    let megabytes = (retained_mb(&admin, "away").await?, retained_mb(&admin, "live").await?);
    ensure!(megabytes.0 > 50 && megabytes.1 < 16, "{megabytes:?}");
    Ok(())
}

/// PostgreSQL's standbys refuse connections until such a transaction ends.
async fn a_standby_without_sql_gets_the_slots(cluster: &Cluster, ports: &[Endpoint]) -> anyhow::Result<()> {
    const SAVEPOINTS: &str = "BEGIN; CREATE TABLE many (n int); \
        DO $$ BEGIN FOR n IN 1..200 LOOP BEGIN INSERT INTO many VALUES (n); EXCEPTION WHEN others THEN END; END LOOP; END $$";
    let admin = cluster.admin().await?;
    let app = cluster.nodes()[0].app();
    let mut stream = LedgerStream::create(&ports[0], "kept").await?;
    let open = app.session().await?;
    let ledger = crate::coordinator_loss::begin(cluster).await?;
    open.run(SAVEPOINTS).await?;
    for standby in cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?.secondaries() {
        admin.rows(&format!("REBUILD REPLICA {DEMO_DATABASE} ON {}", standby.node)).await?;
        wait::until("a new replica", HEAL_LIMIT, async || {
            let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            Ok(view.replicas.iter().all(|new| new.replica != standby.replica).then_some(()).ok_or(view))
        })
        .await?;
    }
    for standby in cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.secondaries() {
        ensure!(copies::query(standby, "app", "SELECT ''").await.is_err(), "{standby:?} answers");
    }
    admin.until_row("SHOW SLOTS", &[("slot", "kept"), ("copies", "3")], HEAL_LIMIT).await?;
    let view = admin.database(DEMO_DATABASE).await?;
    nemesis::kill_postmaster(view.primary()?)?;
    cluster.wait_failover(DEMO_DATABASE, &view.primary()?.node, HEAL_LIMIT).await?;
    ledger.end(&app).await?.verify()?;
    stream.start(ports, "kept");
    stream.verify(&app).await.map(drop)
}

async fn a_read_by_sql_that_fails_consumes_nothing(
    cluster: &Cluster,
    ports: &[Endpoint],
) -> anyhow::Result<()> {
    const WAITING: &str =
        "SELECT count(*)::text FROM pg_stat_activity WHERE usename = 'feed' AND wait_event = 'SyncRep'";
    const READ: &str =
        "SELECT count(*) FROM pg_logical_slot_get_changes('polled', NULL, NULL) WHERE data ~ 'content:one'";
    LedgerStream::create(&ports[0], "polled").await?;
    let writer = ports[0].session().await?;
    let reader = ports[1].session().await?;
    writer.run("SELECT pg_logical_emit_message(true, 'test', 'one'::text)").await?;
    let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    reader.run("SET statement_timeout = 500").await?;
    let stopped = anyhow::Result::<Vec<_>>::from_iter(view.secondaries().map(nemesis::stop_walreceiver))?;
    let read_and_resume = async {
        let waited = wait::until("the commit waits for the quorum", HEAL_LIMIT, async || {
            let count = copies::query(view.primary()?, "postgres", WAITING).await?;
            Ok(if count == "1" { Ok(()) } else { Err(count) })
        })
        .await;
        let resume = async {
            tokio::time::sleep(Duration::from_millis(1200)).await;
            stopped.iter().try_for_each(nemesis::ProcessFault::undo)
        };
        let (read, resumed) = tokio::join!(reader.rows(READ), resume);
        waited.and(resumed).map(|()| read)
    };
    let write = writer.run("SELECT pg_logical_emit_message(true, 'test', 'two'::text)");
    let ((), read) = tokio::try_join!(write, read_and_resume)?;
    expect_sqlstate(read, "57014", "a read of a commit that the quorum lacks")?;
    reader.run("RESET statement_timeout").await?;
    expect(&reader, READ, "1").await?;
    expect(&reader, READ, "0").await
}

#[test]
#[ignore = "make test-all"]
fn decoding_counts_towards_the_servers_budget() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let (ports, admin) = (super::enable(cluster).await?, cluster.admin().await?);
        let session = cluster.nodes()[0].app().session().await?;
        let backlog = async |slot: &str, rows: u32| {
            LedgerStream::create(&ports[0], slot).await?;
            let fill = format!(
                "CREATE TABLE {slot} AS SELECT n, 0.1::float8 * n AS x FROM generate_series(1, {rows}) n"
            );
            session.run(&fill).await?;
            let end = session.value("SELECT pg_logical_emit_message(true, 'end', '')").await?;
            let mut command = stream::recvlogical(&ports[1], slot)?;
            command.args(["--start", "--no-loop", "--endpos", &end.context("no position")?, "-f", "-"]);
            anyhow::Ok(command)
        };
        let cpu_s = async || {
            tokio::time::sleep(Duration::from_secs(3)).await;
            admin.usage("cpu_s").await
        };
        let read = backlog("large", 1_000_000).await?;
        let (earlier, before) = (cpu_s().await?, cpu_s().await?);
        let streamed = driver::run(read, "", OPERATION_LIMIT).await?.out.matches(": INSERT: ").count();
        let (idle, decoding) = (before - earlier, cpu_s().await? - before);
        ensure!(
            streamed == 1_000_000 && decoding > idle + 0.4,
            "{streamed} rows in {decoding} s; idle: {idle} s"
        );

        // No machine is so slow that it would exceed the limit.
        admin.rows("ALTER SERVER demo SET output_rate = '1MB/s'").await?;
        let (read, began) = (backlog("paced", 80_000).await?, Instant::now());
        let bytes = driver::run(read, "", OPERATION_LIMIT).await?.out.len();
        ensure!(
            bytes > 5 << 20 && began.elapsed() > Duration::from_secs(3),
            "{bytes} in {:?}",
            began.elapsed()
        );
        Ok(())
    });
}
