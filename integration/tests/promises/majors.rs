//! Promise: every tested PostgreSQL major works, a copy runs on the major that made its data, and a node that cannot
//! start PostgreSQL loses its copy to one that can.

use crate::applications::{expect, login};
use crate::coordinator_loss::{GAP_LIMIT, begin, end};
use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::{HEAL_LIMIT, set_number};
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, binaries, copies, nemesis, size, wait, with_cluster,
};
use std::collections::BTreeSet;
use std::path::Path;

pub const MAJOR: &str = "SELECT (current_setting('server_version_num')::int / 10000)::text";

#[test]
#[ignore = "make test-all"]
fn smoke_on_16_or_17() {
    smoke(size::sample(&[16, 17], 1)[0]);
}

#[test]
#[ignore = "make soak"]
fn soak_smoke_on_16() {
    smoke(16);
}

#[test]
#[ignore = "make soak"]
fn soak_smoke_on_17() {
    smoke(17);
}

#[test]
fn smoke_on_18() {
    smoke(18);
}

pub fn three_nodes_on(major: u32) -> ClusterOptions {
    ClusterOptions {
        nodes: 3,
        pg_bin: Some(binaries::postgres_major(major).unwrap()),
        ..ClusterOptions::default()
    }
}

/// Creation, failover, rebuild (at the full size) and switchover, under load; then a quota.
fn smoke(major: u32) {
    with_cluster(three_nodes_on(major), async |cluster| {
        let ledger = begin(cluster).await?;
        ledger.progress(20, GAP_LIMIT).await?;
        let created = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        nemesis::kill_node(cluster, &created.primary()?.node)?;
        let lost = created.primary()?;
        let after = cluster.wait_failover(DEMO_DATABASE, &lost.node, HEAL_LIMIT).await?;
        ledger.progress(20, GAP_LIMIT).await?;
        ensure!(after.row.epoch != created.row.epoch, "the epoch did not move");
        cluster.start_node(&lost.node).await?;

        if size::is_full() {
            rebuild_after_lost_slot(cluster).await?;
        }
        cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let admin = cluster.admin().await?;
        admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
        ledger.progress(20, GAP_LIMIT).await?;

        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        assert_eq!(copies::agree(&view, MAJOR).await?, major.to_string());
        let shown = admin.rows("SHOW DATABASES").await?.remove(0);
        assert_eq!((shown.number("postgres")?, shown.optional("warning")?), (Some(major), None));
        is_loaded(view.primary()?, &shown.text("collations")?)?;
        end(cluster, ledger).await?;
        crate::walls::tenants::role_is_confined(&cluster.nodes()[0].app()).await?;
        crate::applications::roles::reach_every_database(cluster).await?;
        crate::applications::rights::are_given_and_confined(cluster).await?;
        crate::throttle::quota::holds(&admin, &cluster.nodes()[0].app()).await.context("over a quota")
    });
}

#[test]
fn a_server_has_its_roles_in_databases_of_two_majors() {
    with_cluster(three_nodes_on(18), async |cluster| {
        let admin = cluster.admin().await?;
        admin.run_operation("CREATE DATABASE demo.old MAJOR 15", OPERATION_LIMIT).await?;
        let view = cluster.wait_healthy("demo.old", 3, HEAL_LIMIT).await?;
        assert_eq!(copies::agree(&view, MAJOR).await?, "15");
        let (new, old) = (cluster.nodes()[0].app(), cluster.nodes()[1].app().with_database("old"));
        for (from, to, major) in [(&new, &old, "15"), (&old, &new, "18")] {
            let role = format!("for{major}");
            let create = format!("CREATE ROLE {role}s; CREATE USER {role} PASSWORD 'p' IN ROLE {role}s");
            from.session().await?.run(&create).await?;
            to.session().await?.run(&format!("GRANT CONNECT ON DATABASE {} TO {role}s", to.database)).await?;
            let seen = format!("{MAJOR} WHERE pg_has_role('{role}s', 'USAGE')");
            expect(&login(to, &role, "p").session().await?, &seen, major).await?;
        }
        Ok(())
    });
}

/// The registered libraries are those of the running server.
fn is_loaded(replica: &ReplicaRow, collations: &str) -> anyhow::Result<()> {
    let glibc = std::process::Command::new("getconf").arg("GNU_LIBC_VERSION").output()?.stdout;
    let linked = std::process::Command::new("ldd").arg(program_of(replica)?).output()?.stdout;
    let linked = String::from_utf8(linked)?;
    let icu = linked.split_whitespace().find_map(|word| word.strip_prefix("libicui18n.so."));
    let icu = icu.map_or("no ICU".to_owned(), |version| format!("ICU {version}"));
    let expected = format!("{}, {icu}", String::from_utf8(glibc)?.trim());
    ensure!(collations.starts_with(&expected), "{collations} is registered, {expected} is used");
    Ok(())
}

fn program_of(replica: &ReplicaRow) -> anyhow::Result<String> {
    let command = std::fs::read_to_string(replica.data_directory.join("postmaster.opts"))?;
    Ok(command.split(" \"").next().unwrap().to_owned())
}

/// A secondary is away until its slot is lost. The primary recreates the slot, and the copy is replaced.
async fn rebuild_after_lost_slot(cluster: &mut Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let (primary, away) = (view.primary()?, view.secondaries().next().context("a secondary")?);
    cluster.stop_node(&away.node).await?;
    // The removal of a voter recreates its slot too, so that has to be over first.
    let slot =
        format!("SELECT count(*)::text FROM pg_replication_slots WHERE slot_name = '{}'", away.replica);
    wait::until("it is a learner with a slot", HEAL_LIMIT, async || {
        let now = cluster.admin().await?.database(DEMO_DATABASE).await?;
        let removed = now.row.phase == "stable" && now.secondaries().all(|r| r.replica != away.replica);
        Ok(if removed && copies::query(primary, "postgres", &slot).await? == "1" { Ok(()) } else { Err(now) })
    })
    .await?;
    let run = async |sql: &str| copies::execute(primary, "postgres", sql).await;
    let left_at = copies::query(primary, "postgres", "SELECT pg_current_wal_lsn()::text").await?;
    let overrides = primary.data_directory.join("postgresql.auto.conf");
    std::fs::write(&overrides, "wal_keep_size = 0\nmax_slot_wal_keep_size = 8MB\n")?;
    run("SELECT pg_reload_conf(); CREATE TABLE filler (n int)").await?;
    for _ in 0..5 {
        run("SELECT pg_switch_wal(); INSERT INTO filler VALUES (1)").await?;
    }
    run("CHECKPOINT").await?;
    // No standby advances this slot, so a later position means that it was recreated.
    let renewed = format!("{slot} AND wal_status <> 'lost' AND restart_lsn > '{left_at}'");
    wait::until("the lost slot is recreated", HEAL_LIMIT, async || {
        let count = copies::query(primary, "postgres", &renewed).await?;
        Ok(if count == "1" { Ok(()) } else { Err(count) })
    })
    .await?;
    std::fs::write(&overrides, "")?;
    run("SELECT pg_reload_conf()").await?;
    cluster.start_node(&away.node).await?;
    replaced(cluster, away).await.map(drop)
}

/// Waits until the database is healthy without this replica. Returns the replicas seen on its node meanwhile.
async fn replaced(cluster: &Cluster, old: &ReplicaRow) -> anyhow::Result<BTreeSet<String>> {
    let admin = cluster.admin().await?;
    let mut seen = BTreeSet::new();
    wait::until("the copy is replaced", HEAL_LIMIT, async || {
        let view = admin.database(DEMO_DATABASE).await?;
        seen.extend(view.replicas.iter().filter(|r| r.node == old.node).map(|r| r.replica.clone()));
        let done = view.is_healthy_with(3) && view.replicas.iter().all(|r| r.replica != old.replica);
        Ok(if done { Ok(()) } else { Err(view) })
    })
    .await?;
    Ok(seen)
}

async fn a_secondary(cluster: &Cluster) -> anyhow::Result<ReplicaRow> {
    cluster
        .wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT)
        .await?
        .secondaries()
        .next()
        .cloned()
        .context("a secondary")
}

async fn restart_with(
    cluster: &mut Cluster,
    node: &str,
    edit: impl Fn(&str) -> String,
) -> anyhow::Result<()> {
    cluster.stop_node(node).await?;
    let path = &cluster.node(node)?.config;
    std::fs::write(path, edit(&std::fs::read_to_string(path)?))?;
    cluster.start_node(node).await
}

fn with_major(config: &str, major: u32) -> String {
    let rest: Vec<&str> = config.lines().filter(|line| !line.starts_with("pg_bin")).collect();
    format!("pg_bin = {:?}\n{}\n", binaries::postgres_major(major).unwrap(), rest.join("\n"))
}

async fn is_back(cluster: &Cluster, copy: &ReplicaRow) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    ensure!(view.replicas.iter().any(|r| r.replica == copy.replica), "{} was rebuilt", copy.replica);
    copies::agree(&view, MAJOR).await.map(drop)
}

#[test]
#[ignore = "make test-all"]
fn a_newer_major_beside_changes_nothing_for_old_or_new_copies() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let copy = a_secondary(cluster).await?;
        restart_with(cluster, &copy.node, |config| with_major(config, 18)).await?;
        is_back(cluster, &copy).await?;
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        nemesis::lose_disk(view.replicas.iter().find(|r| r.node == copy.node).context("the copy")?)?;
        replaced(cluster, &copy).await.map(drop)
    });
}

#[test]
#[ignore = "make test-all"]
fn a_copy_whose_major_is_missing_says_so_and_returns_with_it() {
    // A major that the daemon does not find by itself.
    let major = if Path::new("/usr/lib/postgresql/16").exists() { 17 } else { 16 };
    with_cluster(three_nodes_on(major), async |cluster| {
        let copy = a_secondary(cluster).await?;
        restart_with(cluster, &copy.node, |config| with_major(config, 18)).await?;
        let admin = cluster.admin().await?;
        let expected = format!("needs PostgreSQL {major}, which is not installed on its node; hint:");
        wait::until("SHOW REPLICAS names the missing major", HEAL_LIMIT, async || {
            let rows = admin.rows("SHOW REPLICAS").await?;
            let named = rows.iter().any(|row| row.text("reason").is_ok_and(|why| why.contains(&expected)));
            Ok(if named { Ok(()) } else { Err(rows) })
        })
        .await?;
        restart_with(cluster, &copy.node, |config| with_major(config, major)).await?;
        is_back(cluster, &copy).await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_node_that_cannot_start_postgres_gets_no_second_try_before_another() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let copy = a_secondary(cluster).await?;
        // Beyond PostgreSQL's range, so that it fails however the kernel overcommits.
        restart_with(cluster, &copy.node, |config| {
            set_number(config, "shared_buffers_mib", 9_000_000).unwrap()
        })
        .await?;
        let tried = replaced(cluster, &copy).await?;
        ensure!(tried.iter().all(|replica| *replica == copy.replica), "tried on {}: {tried:?}", copy.node);
        Ok(())
    });
}
