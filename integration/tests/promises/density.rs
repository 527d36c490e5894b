//! Promise: databases are cheap to create and to keep, and their primaries stay balanced without harm to any client.

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::density::{IDLE_AFTER, create_all, observe, primaries, wait_for_images};
use quorate_integration::fleet_load::FleetLoad;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, copies, nemesis, stream, with_cluster};
use std::time::{Duration, Instant};

/// For each database: what keeps its primary from returning, the reason shown, and a statement that needs that state and
/// then removes it.
const OBSTACLES: [[&str; 4]; 6] = [
    [
        "app",
        "CREATE UNLOGGED TABLE t AS SELECT 1",
        "unlogged table",
        "SELECT 1 / count(*) FROM t; DROP TABLE t",
    ],
    ["a", "CREATE TEMP TABLE t ()", "temporary table", "DROP TABLE t"],
    ["b", "SELECT pg_advisory_lock(1)", "advisory lock", "SELECT 1 / pg_advisory_unlock(1)::int"],
    ["c", "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "cannot be restored", "CLOSE c"],
    ["d", "BEGIN; CREATE TABLE t ()", "transaction", "COMMIT; DROP TABLE t"],
    ["imaged", "CREATE UNLOGGED SEQUENCE s", "or sequence", "DROP SEQUENCE s"],
];

async fn wait_all_healthy(cluster: &Cluster, names: &[String]) -> anyhow::Result<()> {
    for name in names {
        cluster.wait_healthy(&format!("demo.{name}"), 3, HEAL_LIMIT).await?;
    }
    Ok(())
}

async fn create_from_image(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    wait_for_images(cluster).await?;
    create_all(cluster, &[name.to_owned()]).await?;
    for replica in cluster.wait_healthy(&format!("demo.{name}"), 3, HEAL_LIMIT).await?.replicas {
        let origin = std::fs::read_to_string(replica.data_directory.with_file_name("complete"))?;
        ensure!(origin.starts_with("image"), "{} was made by {origin}", replica.replica);
    }
    Ok(())
}

#[test]
fn a_burst_is_spread_and_primaries_return_unless_a_client_would_lose_something() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }.patient(), async |cluster| {
        let names = OBSTACLES.map(|[name, ..]| name.to_owned());
        create_all(cluster, &names[1..5]).await?;
        create_from_image(cluster, "imaged").await?;
        let placed = primaries(cluster).await?;
        ensure!(placed.values().all(|led| led.len() <= 3), "{placed:?}");

        let lost = cluster.admin().await?.database("demo.imaged").await?.primary()?.node.clone();
        nemesis::kill_node(cluster, &lost)?;
        for name in &placed[&lost] {
            cluster.wait_failover(&format!("demo.{name}"), &lost, HEAL_LIMIT).await?;
        }
        cluster.start_node(&lost).await?;
        wait_all_healthy(cluster, &names).await?;

        let admin = cluster.admin().await?;
        let entry = cluster.node(&lost)?.app();
        let load = FleetLoad::begin(cluster.nodes(), &names).await?;
        let began = Instant::now();
        let mut sessions = Vec::new();
        for [name, obstacle, _, removal] in OBSTACLES {
            let session = entry.with_database(name).session().await?;
            session.run(obstacle).await?;
            sessions.push((session, removal));
        }
        admin.rows("ALTER CLUSTER SET (balance_quiet_s = 1, balance_rest_s = 0)").await?;
        // A node keeps its only primary.
        let asked =
            Vec::from_iter(primaries(cluster).await?.into_values().filter(|led| led.len() > 1).flatten());
        for [name, _, reason, _] in OBSTACLES.iter().filter(|[name, ..]| asked.iter().any(|one| one == name))
        {
            let skipped =
                [("database", &*format!("demo.{name}")), ("error", "was skipped"), ("error", reason)];
            admin.until_row("SHOW OPERATIONS", &skipped, HEAL_LIMIT).await?;
        }
        ensure!(primaries(cluster).await?[&lost].is_empty(), "a primary has returned despite its obstacle");

        for (session, removal) in &sessions {
            session.run(removal).await?;
            session.run("DISCARD ALL").await?;
        }
        admin.until_row("SHOW NODES", &[("node", &lost), ("primaries", "2")], HEAL_LIMIT).await?;
        try_join_all(sessions.iter().map(|(session, _)| session.run("SELECT 1"))).await?;
        let errors = load.report(began).await?.errors;
        ensure!(errors.is_empty(), "{errors:?}");
        load.end(&entry).await?;
        copies::agree(&cluster.wait_healthy("demo.imaged", 3, HEAL_LIMIT).await?, copies::TABLE_DIGESTS)
            .await
            .map(drop)
    });
}

#[test]
#[ignore = "make test-all"]
fn an_idle_database_is_left_alone_but_its_faults_are_seen() {
    let options = ClusterOptions {
        nodes: 3,
        archive: true,
        limit: Some(Duration::from_secs(400)),
        ..ClusterOptions::default()
    };
    with_cluster(options, async |cluster| {
        let admin = cluster.admin().await?;
        // In the same server, each database would be told when the other's size has changed.
        admin.rows("CREATE SERVER other ADMIN other PASSWORD 'other'").await?;
        admin.run_operation("CREATE DATABASE other.killed", HEAL_LIMIT).await?;
        stream::enable(cluster, DEMO_DATABASE).await?;
        let session = cluster.nodes()[0].app().session().await?;
        session.run("SELECT pg_create_logical_replication_slot('unread', 'test_decoding')").await?;
        admin.until_row("SHOW SLOTS", &[("slot", "unread"), ("copies", "3")], HEAL_LIMIT).await?;
        session.run("CREATE TABLE t AS SELECT 1").await?;
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let killed = cluster.wait_healthy("other.killed", 3, HEAL_LIMIT).await?;
        // Autovacuum writes WAL for the first minutes, and new WAL is checked.
        for primary in [view.primary()?, killed.primary()?] {
            nemesis::override_parameter(primary, "autovacuum", "off").await?;
        }
        let in_use = observe(view.primary()?, Duration::from_secs(20)).await?;
        ensure!(in_use.queries.len() > 3 && in_use.new_sessions > 0, "the observer is blind: {in_use:?}");

        tokio::time::sleep(IDLE_AFTER).await;
        let replicas = view.replicas.iter().chain(&killed.replicas);
        for idle in try_join_all(replicas.map(|replica| observe(replica, Duration::from_secs(35)))).await? {
            ensure!(idle.new_sessions == 0 && idle.queries.len() <= 4, "{idle:#?}");
        }
        admin.until_row("SHOW STATUS", &[("severity", "ok")], HEAL_LIMIT).await?;
        admin.until_row("SHOW SLOTS", &[("slot", "unread"), ("copies", "3")], HEAL_LIMIT).await?;

        nemesis::kill_postmaster(killed.primary()?)?;
        admin.until_row("SHOW EVENTS", &[("database", "killed"), ("event", "failover")], HEAL_LIMIT).await?;
        let _hung = nemesis::stop_instances([view.primary()?])?;
        let waiting = cluster.nodes()[1].app().session().await.context("a login at the hung primary")?;
        waiting.run("INSERT INTO t VALUES (2)").await
    });
}
