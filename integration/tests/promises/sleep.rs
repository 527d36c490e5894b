//! Promise: an idle database with `sleep_after` has no process. Its clients see a delay only, and it stays protected.
//! Logins and empty health checks neither wake it nor keep it awake.

use anyhow::{Context, ensure};
use quorate_integration::backups::{self, as_of};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::{http_get, python};
use quorate_integration::ledger::LedgerPlan;

use quorate_integration::admin::{DatabaseView, ReplicaRow};
use quorate_integration::regions::RegionSide::{East, West};
use quorate_integration::regions::{RegionPair, with_regions};
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, nemesis, process, size, wait,
    with_cluster,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::{Duration, SystemTime};

const SOON: &str = "ALTER DATABASE demo.app SET sleep_after = '1s'";

fn three_nodes() -> ClusterOptions {
    ClusterOptions { nodes: 3, ..ClusterOptions::default() }
}

/// No report names it.
fn data_of(cluster: &Cluster, replica: &ReplicaRow) -> std::path::PathBuf {
    let directory =
        cluster.node(&replica.node).unwrap().data_dir.join("replicas").join(&replica.replica).join("data");
    assert!(replica.pid.is_none() || replica.data_directory == directory, "{replica:?}");
    directory
}

/// Until the map says so, and no replica has a process.
async fn asleep(cluster: &Cluster, admin: &AdminClient) -> anyhow::Result<DatabaseView> {
    wait::until("it sleeps", HEAL_LIMIT, async || {
        let view = admin.database(DEMO_DATABASE).await?;
        let runs =
            view.replicas.iter().any(|replica| !process::of_instance(&data_of(cluster, replica)).is_empty());
        Ok(if view.row.phase == "asleep" && !runs {
            Ok(view)
        } else {
            Err((view, admin.rows("SHOW DATABASES").await?))
        })
    })
    .await
}

async fn expect_value(port: &Endpoint, sql: &str, expected: &str) -> anyhow::Result<()> {
    let found = port.session().await?.value(sql).await?;
    ensure!(found.as_deref() == Some(expected), "{sql}: {found:?}");
    Ok(())
}

async fn monitor(cluster: &Cluster, admin: &AdminClient) -> anyhow::Result<()> {
    for subject in
        ["DATABASES", "REPLICAS", "NODES", "SESSIONS", "SERVERS", "BACKUPS", "AVAILABILITY", "UNITS"]
    {
        admin.rows(&format!("SHOW {subject}")).await?;
    }
    admin.rows("CHECK CLUSTER").await?;
    admin.until_row("SHOW PARAMETERS", &[("state", "asleep")], HEAL_LIMIT).await?;
    let failover = admin.rows("EXPLAIN FAILOVER demo.app").await?;
    ensure!(!format!("{failover:?}{:?}", admin.session.take_notices()).contains("does not answer"));
    let status = admin.rows("SHOW STATUS").await?;
    ensure!(status.len() == 1 && status[0].text("severity")? == "ok", "{status:?}");
    let mut pages = String::new();
    for node in cluster.nodes() {
        pages += &http_get(node.http, "/metrics").await?.1;
        for stranger in
            [node.app().with_password("wrong"), Endpoint::new(node.client, "nobody@demo", "x", "app")]
        {
            expect_sqlstate(stranger.connect().await, "28P01", "a wrong login")?;
        }
    }
    ensure!(pages.contains("quorate_database_asleep{server=\"demo\",database=\"app\"} 1"), "{pages}");
    Ok(())
}

#[test]
fn it_has_no_process_and_its_clients_stay() {
    with_cluster(three_nodes(), async |cluster| {
        let (admin, ports) =
            (cluster.admin().await?, Vec::from_iter(cluster.nodes().iter().map(|node| node.app())));
        let (idle, listener, pinned) =
            (ports[0].session().await?, ports[1].session().await?, ports[2].session().await?);
        idle.run("CREATE UNLOGGED TABLE kept AS SELECT 1 AS n; SET work_mem = '7MB'").await?;
        let prepared =
            idle.client.prepare("SELECT current_setting('work_mem') || count(*) FROM kept").await?;
        idle.run("ALTER DATABASE app SET IntervalStyle = 'ISO_8601'").await?;
        listener.run("LISTEN news").await?;
        pinned.run("CREATE TEMP TABLE mine (n int)").await?;
        admin.rows("ALTER DATABASE demo.app SET lock_timeout = '1min'").await?;
        admin.rows(SOON).await?;
        admin.until_row("SHOW DATABASES", &[("kept_awake_by", "a session with")], HEAL_LIMIT).await?;
        // Without WAL, nothing but the sleep has the size measured soon.
        pinned
            .run("CREATE UNLOGGED TABLE bulk AS SELECT generate_series(1, 300000); DROP TABLE mine")
            .await?;
        drop(pinned);

        let slept = asleep(cluster, &admin).await?;
        monitor(cluster, &admin).await?;
        ensure!(admin.rows("SHOW SERVER demo").await?[0].number::<u64>("storage_bytes")? > Some(15_000_000));
        ensure!(admin.database(DEMO_DATABASE).await?.row == slept.row, "it was woken");

        ensure!(idle.client.query_one(&prepared, &[]).await?.get::<_, &str>(0) == "7MB1");
        idle.run("NOTIFY news, 'awake'").await?;
        wait::until_true("the notification", HEAL_LIMIT, || {
            listener.payloads().contains(&"awake".to_owned())
        })
        .await?;
        idle.run("ALTER ROLE current_user IN DATABASE app SET default_transaction_read_only = true").await?;
        asleep(cluster, &admin).await?;
        let admin_url = AdminClient::endpoint(cluster.nodes()[0].admin).url();
        python("sleeping_pools.py", &[&admin_url, &ports[1].url()], 3 * HEAL_LIMIT).await?;
        expect_value(&ports[2], "SELECT count(*) FROM kept", "1").await?;
        idle.run("SET default_transaction_read_only = off").await?;
        idle.run("ALTER ROLE current_user IN DATABASE app RESET default_transaction_read_only").await?;
        ensure!(admin.database(DEMO_DATABASE).await?.row.primary == slept.row.primary);

        // A password changes in another database of the server, which does not wait for the one that sleeps.
        idle.run("CREATE ROLE web LOGIN PASSWORD 'old'; GRANT CONNECT ON DATABASE app TO web").await?;
        idle.run("CREATE DATABASE other").await?;
        let slept = asleep(cluster, &admin).await?;
        ports[0].with_database("other").session().await?.run("ALTER ROLE web PASSWORD 'new'").await?;
        let web = Endpoint::new(ports[1].port, "web@demo", "old", "app");
        expect_sqlstate(web.connect().await, "28P01", "the former password")?;
        let (first, second) =
            (web.with_password("new").session().await?, web.with_password("new").session().await?);
        ensure!(admin.database(DEMO_DATABASE).await?.row == slept.row, "it was woken");

        // The limit of sessions applies at the first statement. `idle` and `listener` count too.
        admin.rows("ALTER DATABASE demo.app SET sessions = 3").await?;
        ensure!(first.value("SELECT current_user").await?.as_deref() == Some("web"));
        expect_sqlstate(second.client.batch_execute("SELECT 1").await, "53300", "a session over the limit")?;

        asleep(cluster, &admin).await?;
        idle.run("-- ping").await?;
        for node in ["n2", "n3"] {
            nemesis::kill_node(cluster, node)?;
        }
        // Checks share a confirmation for a moment.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let answer = tokio::time::timeout(Duration::from_secs(1), idle.run("-- ping")).await;
        ensure!(!matches!(answer, Ok(Ok(()))), "a check has passed although nothing can wake the database");
        Ok(())
    });
}

#[test]
#[ignore = "make test-all"]
fn lost_copies_are_rebuilt_while_nobody_uses_it() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        cluster.nodes()[0].app().session().await?.run("CREATE TABLE kept AS SELECT 1 AS n").await?;
        cluster.admin().await?.rows(SOON).await?;
        let first = asleep(cluster, &cluster.admin().await?).await?;
        let lost = first.row.primary.clone().context("a primary")?;
        nemesis::kill_node(cluster, &lost)?;
        cluster.start_node(&lost).await?;
        for node in cluster.nodes() {
            wait::until("a login", HEAL_LIMIT, async || Ok(node.app().session().await.map(drop))).await?;
        }
        ensure!(
            cluster.admin().await?.database(DEMO_DATABASE).await?.row == first.row,
            "a login has woken it"
        );
        nemesis::kill_node(cluster, &lost)?;
        let admin = AdminClient::open(&cluster.others(&lost)).await?;
        let without = async |gone: &str| {
            wait::until("three copies that sleep", 2 * HEAL_LIMIT, async || {
                let view = asleep(cluster, &admin).await?;
                let is_whole = view.replicas.len() == 3
                    && view.replicas.iter().all(|replica| replica.node != gone && replica.replica != gone);
                Ok(if is_whole { Ok(view) } else { Err(view) })
            })
            .await
        };
        let second = without(&lost).await?;
        nemesis::empty(&data_of(cluster, &second.replicas[0]))?;
        without(&second.replicas[0].replica).await?;
        expect_value(&cluster.others(&lost)[0].app(), "SELECT count(*) FROM kept", "1").await
    });
}

#[test]
#[ignore = "make test-all"]
fn it_is_restored_scrubbed_and_moved() {
    with_cluster(ClusterOptions { archive: true, ..ClusterOptions::default() }, async |cluster| {
        let admin = cluster.admin().await?;
        let port = cluster.nodes()[0].app();
        admin.rows(SOON).await?;
        port.session().await?.run("CREATE TABLE kept AS SELECT 1 AS n").await?;
        let slept = asleep(cluster, &admin).await?;
        let within = SystemTime::now();
        ensure!(!backups::kinds_of_points(&admin, DEMO_DATABASE).await?.is_empty());
        ensure!(admin.database(DEMO_DATABASE).await?.row == slept.row, "it was woken");
        backups::restore(&admin, &format!("demo.app TO demo.early {}", as_of(within))).await?;
        backups::restore(&admin, "demo.app TO demo.latest").await?;
        port.session().await?.run("INSERT INTO kept VALUES (2)").await?;
        backups::restore(&admin, &format!("demo.app TO demo.late {}", as_of(within))).await?;
        for copy in ["early", "latest", "late"] {
            expect_value(&port.with_database(copy), "SELECT count(*) FROM kept", "1").await?;
        }
        let free = cluster
            .nodes()
            .iter()
            .find(|node| slept.replicas.iter().all(|replica| replica.node != node.name));
        let order = format!(
            "MOVE REPLICA demo.app FROM {} TO {}",
            slept.replicas[1].node,
            free.context("a free node")?.name
        );
        for order in ["BACKUP DATABASE demo.app", "CHECK DATABASE demo.app", &order] {
            asleep(cluster, &admin).await?;
            let rows = admin.rows_within(order, HEAL_LIMIT).await?;
            if let Some(operation) = rows.first().and_then(|row| row.text("operation").ok()) {
                admin.wait_operation(&operation, HEAL_LIMIT).await?;
            }
        }
        let replaced = asleep(cluster, &admin).await?.replicas.remove(1);
        admin.rows(&format!("REBUILD REPLICA demo.app ON {}", replaced.node)).await?;
        wait::until("a new replica", HEAL_LIMIT, async || {
            let replicas = asleep(cluster, &admin).await?.replicas;
            let is_new = replicas.len() == 3 && replicas.iter().all(|new| new.replica != replaced.replica);
            Ok(if is_new { Ok(()) } else { Err(replicas) })
        })
        .await?;
        admin.run_operation("DROP DATABASE demo.app", HEAL_LIMIT).await?;
        admin.run_operation("UNDROP DATABASE demo.app", HEAL_LIMIT).await?;
        expect_value(&port, "SELECT count(*) FROM kept", "2").await
    });
}

#[test]
#[ignore = "make test-all"]
fn memory_is_waited_for_and_bounds_how_many_are_awake() {
    with_cluster(three_nodes(), async |cluster| {
        a_wait_for_memory_is_reported_and_counts_as_an_interruption(cluster).await.context("a wait")?;
        cluster.admin().await?.rows("ALTER CLUSTER RESET awake_memory").await?;
        memory_bounds_how_many_are_awake(cluster).await.context("five databases")
    });
}

/// `demo.busy` must exist.
async fn memory_bounds_how_many_are_awake(cluster: &mut Cluster) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    let port = cluster.nodes()[0].app();
    let names = ["app", "busy", "b", "c", "d"];
    for name in &names[2..] {
        admin.run_operation(&format!("CREATE DATABASE demo.{name}"), HEAL_LIMIT).await?;
    }
    admin.rows("ALTER CLUSTER SET (awake_memory = '192MB', sleep_after = '1h')").await?;
    let awake =
        async || anyhow::Ok(admin.databases().await?.iter().filter(|row| row.phase != "asleep").count());
    wait::until("room", HEAL_LIMIT, async || {
        awake().await.map(|count| if count <= 3 { Ok(()) } else { Err(count) })
    })
    .await?;
    for name in names.iter().cycle().take(15) {
        expect_value(&port.with_database(name), "SELECT current_database()", name).await?;
        ensure!(awake().await? <= 3);
    }
    admin.rows_within("SLEEP DATABASE demo.app", HEAL_LIMIT).await?;
    cluster.stop_demo().await?;
    cluster.start_demo().await?;
    expect_value(&port.with_database("b"), "SELECT current_database()", "b").await
}

async fn a_wait_for_memory_is_reported_and_counts_as_an_interruption(
    cluster: &Cluster,
) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    let port = cluster.nodes()[0].app();
    admin.run_operation("CREATE DATABASE demo.busy", HEAL_LIMIT).await?;
    let busy = port.with_database("busy").session().await?;
    busy.run("BEGIN").await?;
    admin.rows("ALTER CLUSTER SET (awake_memory = '64MB', sleep_after = '1h')").await?;
    asleep(cluster, &admin).await?;
    let release = async {
        admin.until_row("SHOW STATUS", &[("code", "wake_needs_memory")], HEAL_LIMIT).await?;
        let (_, page) = http_get(cluster.nodes()[0].http, "/metrics").await?;
        ensure!(page.contains("quorate_database_open{server=\"demo\",database=\"app\"} 0"), "{page}");
        admin.until_row("SHOW INTERRUPTIONS DATABASE demo.app", &[("cause", "wake")], HEAL_LIMIT).await?;
        busy.run("COMMIT").await
    };
    tokio::try_join!(expect_value(&port, "SELECT 1", "1"), release).map(drop)
}

/// Inserts a row while the store is away, makes `demo.app` give its memory to `demo.busy`, and drops it in its sleep.
/// The removal of the node `leaving` begins just before the drop.
async fn drop_with_unarchived_row(
    cluster: &Cluster,
    admin: &AdminClient,
    row: u32,
    leaving: Option<&str>,
) -> anyhow::Result<()> {
    let port = cluster.nodes()[0].app();
    let [store, away] = ["archive/databases", "away"].map(|name| cluster.demo_dir().join(name));
    let writer = port.session().await?;
    writer.run("BEGIN").await?;
    admin.rows_within("SLEEP DATABASE demo.busy", HEAL_LIMIT).await?;
    admin.rows("ALTER CLUSTER SET (awake_memory = '64MB', sleep_after = '1h')").await?;
    std::fs::rename(&store, &away)?;
    writer.run(&format!("INSERT INTO kept VALUES ({row}); COMMIT")).await?;
    admin.until_row("SHOW STATUS", &[("code", "archive_failing")], HEAL_LIMIT).await?;
    let busy = port.with_database("busy").session().await?;
    // Neither a login nor a lone BEGIN would wake it.
    busy.run("BEGIN; SELECT 1").await?;
    asleep(cluster, admin).await?;
    if let Some(node) = leaving {
        admin.rows(&format!("REMOVE NODE {node} NOWAIT")).await?;
    }
    admin.run_operation("DROP DATABASE demo.app", HEAL_LIMIT).await?;
    std::fs::rename(&away, &store)?;
    admin.rows("ALTER CLUSTER RESET awake_memory").await?;
    busy.run("COMMIT").await
}

#[test]
#[ignore = "make test-all"]
fn unarchived_commits_are_not_deleted_silently_after_a_drop() {
    with_cluster(ClusterOptions { archive: true, ..ClusterOptions::default() }, async |cluster| {
        let admin = cluster.admin().await?;
        let port = cluster.nodes()[0].app();
        let was_warned =
            || admin.session.take_notices().iter().any(|notice| notice.message().contains("last commits"));
        port.session().await?.run("CREATE TABLE kept (n int)").await?;
        admin.run_operation("CREATE DATABASE demo.busy", HEAL_LIMIT).await?;
        backups::wait_state(&admin, "demo.busy", "ok").await?;
        backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;

        // The undrop brings the first row into the archive. The second row never gets there.
        let view = admin.database(DEMO_DATABASE).await?;
        let leaving = &view.secondaries().find(|replica| replica.node != "n1").context("a secondary")?.node;
        drop_with_unarchived_row(cluster, &admin, 1, Some(leaving)).await?;
        admin.until_row("SHOW NODES", &[("membership", "last commits")], HEAL_LIMIT).await?;
        admin.rows("ALTER CLUSTER SET keep_dropped_s = 1").await?;
        // The leader looks for expired drops each second, and must spare this one. So must the removal.
        tokio::time::sleep(Duration::from_secs(4)).await;
        admin.rows("ALTER CLUSTER RESET keep_dropped_s").await?;
        admin.rows_within("UNDROP DATABASE demo.app", HEAL_LIMIT).await?;
        wait::until("the end of the removal", HEAL_LIMIT, async || {
            let nodes = admin.nodes().await?;
            Ok(if nodes.len() == 3 { Ok(()) } else { Err(nodes) })
        })
        .await?;
        admin.until_row("SHOW STATUS", &[("severity", "ok")], HEAL_LIMIT).await?;
        backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;
        drop_with_unarchived_row(cluster, &admin, 2, None).await?;
        admin.rows_within("SLEEP DATABASE demo.busy", HEAL_LIMIT).await?;
        admin.run_operation("DROP DATABASE demo.busy", HEAL_LIMIT).await?;
        for statement in ["DROP SERVER demo", "REMOVE NODE n1"] {
            let (code, text) = admin.expect_error(statement).await?;
            ensure!(code == "55000" && text.contains("demo.app") && text.contains("last commits"), "{text}");
        }
        ensure!(was_warned(), "DROP DATABASE gave no warning");
        admin
            .until_row("SHOW STATUS", &[("name", "demo.app"), ("code", "dropped_unarchived")], HEAL_LIMIT)
            .await?;
        admin.rows("PURGE DATABASE demo.app KEEP BACKUPS").await?;
        ensure!(was_warned(), "PURGE DATABASE gave no warning");
        admin.rows("DROP SERVER demo").await?;
        ensure!(!was_warned(), "demo.busy was archived before it slept");

        ensure!(backups::row(&admin, "demo.busy").await?.optional("restorable_until")?.is_some());
        ensure!(backups::row(&admin, DEMO_DATABASE).await?.optional("restorable_until")?.is_none());
        admin.run_operation("RESTORE DROPPED DATABASE demo.app", HEAL_LIMIT).await?;
        ensure!(was_warned(), "the restore gave no warning");
        expect_value(&port, "SELECT sum(n) FROM kept", "1").await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_role_that_a_sleeper_depends_on_is_not_dropped() {
    with_cluster(three_nodes(), async |cluster| {
        let admin = cluster.admin().await?;
        let app = cluster.nodes()[0].app();
        admin.run_operation("CREATE DATABASE demo.busy", HEAL_LIMIT).await?;
        app.session()
            .await?
            .run("CREATE ROLE unused; CREATE ROLE web LOGIN; CREATE TABLE t (); GRANT SELECT ON t TO web")
            .await?;
        admin.rows_within("SLEEP DATABASE demo.app", HEAL_LIMIT).await?;
        // The open transaction keeps the memory for one database in use.
        let holder = app.with_database("busy").session().await?;
        holder.run("BEGIN; CREATE TABLE held ()").await?;
        admin
            .rows("ALTER SERVER demo SET sleep_after = '1 hour'; ALTER CLUSTER SET awake_memory = '100MB'")
            .await?;
        let session = app.with_database("busy").session().await?;
        expect_sqlstate(session.rows("DROP ROLE web").await, "2BP01", "a drop beside a sleeper")?;
        session.run("DROP ROLE unused").await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_lost_slot_stays_in_the_status_while_its_database_sleeps() {
    with_cluster(ClusterOptions { archive: true, ..three_nodes() }, async |cluster| {
        let admin = cluster.admin().await?;
        admin.run_operation("CREATE DATABASE demo.feed SET (logical = 'on')", HEAL_LIMIT).await?;
        let session = cluster.nodes()[0].app().with_database("feed").session().await?;
        session.run("SELECT pg_create_logical_replication_slot('audit', 'pgoutput')").await?;
        backups::wait_state(&admin, "demo.feed", "ok").await?;
        admin.run_operation("RESTORE DATABASE demo.feed IN PLACE", HEAL_LIMIT).await?;
        backups::wait_state(&admin, "demo.feed", "ok").await?;
        admin.until_row("SHOW STATUS", &[("code", "slot_lost")], HEAL_LIMIT).await?;
        admin.rows("ALTER DATABASE demo.feed SET sleep_after = '1s'").await?;
        admin.until_row("SHOW STATUS", &[("code", "slot_lost"), ("state", "asleep")], HEAL_LIMIT).await?;
        admin.rows_within("DROP SLOT audit OF demo.feed", HEAL_LIMIT).await?;
        admin.until_row("SHOW DATABASES", &[("database", "feed"), ("phase", "asleep")], HEAL_LIMIT).await?;
        admin.until_row("SHOW STATUS", &[("state", "healthy")], HEAL_LIMIT).await.map(drop)
    });
}

#[test]
#[ignore = "make test-all"]
fn its_limits_and_scrubs_outlast_its_sleep() {
    with_cluster(three_nodes(), async |cluster| {
        its_limits_hold_after_a_wake(cluster).await.context("limits")?;
        cluster.admin().await?.rows("ALTER DATABASE demo.app RESET transaction_age").await?;
        it_wakes_by_itself_when_its_scrub_is_due(cluster).await.context("a scrub")
    });
}

async fn its_limits_hold_after_a_wake(cluster: &Cluster) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    admin.rows("ALTER DATABASE demo.app SET (transaction_age = '1s', sleep_after = '1s')").await?;
    asleep(cluster, &admin).await?;
    let session = cluster.nodes()[0].app().session().await?;
    expect_sqlstate(session.client.batch_execute("SELECT pg_sleep(30)").await, "53400", "a long transaction")
        .map(drop)
}

async fn it_wakes_by_itself_when_its_scrub_is_due(cluster: &Cluster) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    admin.rows(SOON).await?;
    asleep(cluster, &admin).await?;
    admin.rows("ALTER CLUSTER SET (scrub_interval = '5s', scrub_rate = '1MB/s')").await?;
    admin.until_row("SHOW DATABASES", &[("phase", "stable")], HEAL_LIMIT).await?;
    admin.until_row("SHOW REPLICAS", &[("progress", "scrub")], HEAL_LIMIT).await.map(drop)
}

#[test]
#[ignore = "make test-all"]
fn no_commit_is_lost_when_requests_and_kills_race_its_sleep() {
    race_its_sleep(3);
}

#[test]
#[ignore = "make soak"]
fn soak_no_commit_is_lost_when_ten_kills_race_its_sleep() {
    race_its_sleep(10);
}

fn race_its_sleep(kills: usize) {
    let seed = size::seed();
    eprintln!("QUORATE_SEED={seed}");
    with_cluster(
        ClusterOptions { limit: Some(Duration::from_secs(600)), ..three_nodes() },
        async |cluster| {
            let (mut random, ports) =
                (StdRng::seed_from_u64(seed), Vec::from_iter(cluster.nodes().iter().map(|node| node.app())));
            cluster.admin().await?.rows(SOON).await?;
            // About as long as it takes to fall asleep.
            let plan = LedgerPlan::over(&ports, 1).without_readers().paced(Duration::from_millis(1_500));
            let ledger = Ledger::begin(plan).await?;
            for round in 0..kills {
                let admin = cluster.admin().await?;
                admin
                    .until_row(
                        "SHOW DATABASES",
                        &[("phase", ["asleep", "switching", "waking"][round % 3])],
                        HEAL_LIMIT,
                    )
                    .await?;

                let victim = cluster.nodes()[random.random_range(0..3)].name.clone();
                nemesis::kill_node(cluster, &victim)?;
                tokio::time::sleep(Duration::from_millis(random.random_range(0..3_000))).await;
                cluster.start_node(&victim).await?;
                ledger.progress(2, HEAL_LIMIT).await?;
            }
            let verdict = ledger.end(&ports[0]).await?;
            eprintln!("{verdict}");
            verdict.verify()
        },
    );
}

#[test]
#[ignore = "make test-all"]
fn its_copies_in_the_other_region_have_every_commit() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let admin = regions.admin(East).await?;
        admin.rows(SOON).await?;
        regions.app(East).session().await?.run("CREATE TABLE kept AS SELECT 1 AS n").await?;
        let slept = asleep(regions.cluster(East), &admin).await?;
        // Longer than a link may be silent.
        tokio::time::sleep(Duration::from_secs(20)).await;
        for side in [East, West] {
            let status = regions.admin(side).await?.rows("SHOW STATUS").await?;
            ensure!(status.len() == 1, "{status:?}");
        }
        let primary = regions.cluster(East).node(slept.row.primary.as_deref().context("a primary")?)?;
        let (_, page) = http_get(primary.http, "/metrics").await?;
        ensure!(page.contains("quorate_geo_copies{server=\"demo\",database=\"app\"} 3"), "{page}");
        ensure!(admin.database(DEMO_DATABASE).await?.row == slept.row, "it was woken");
        regions.app(West).session().await?.run("INSERT INTO kept VALUES (2)").await?;
        asleep(regions.cluster(East), &admin).await?;
        admin.rows_within("SWITCHOVER REGION TO west", HEAL_LIMIT).await?;
        expect_value(&regions.app(West), "SELECT count(*) FROM kept", "2").await
    });
}
