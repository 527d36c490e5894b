//! Promise: three replicas on three nodes repair each other, a scrub raises no false alarm, and where all are damaged
//! nothing is deleted.

mod own_files;
mod repairs;

use anyhow::{Context, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::damage::{self, FileDamage, VictimTable};
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Ledger, copies, driver, nemesis, size, wait, with_cluster,
};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

fn three() -> ClusterOptions {
    ClusterOptions { nodes: 3, ..ClusterOptions::default() }
}

#[test]
fn a_scrub_finds_damage_and_only_that() {
    scrub_and_damage(Duration::from_secs(size::pick(8, 15)));
}

#[test]
#[ignore = "make soak"]
fn soak_ten_minutes_of_scrubs_raise_no_false_alarm() {
    scrub_and_damage(Duration::from_secs(600));
}

fn scrub_and_damage(busy: Duration) {
    with_cluster(ClusterOptions { limit: Some(busy + 3 * HEAL_LIMIT), ..three() }, async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let ports = Vec::from_iter(cluster.nodes().iter().map(Node::app));
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 2).styled(&Style::STATELESS)).await?;
        scrub_under_churn(cluster, cluster, busy).await?;

        let table = VictimTable::create(cluster, &view).await?;
        let victim = view.secondaries().next().context("a secondary")?;
        table.damage(victim, FileDamage::Shorten)?;
        ensure!(damage::check(cluster).await? == [victim.replica.clone()], "the short file was not found");
        let view = table.until_repaired(cluster, victim).await?;

        let primary = view.primary()?;
        // The new voter causes a comparison of the files, which could move the primary during a later login.
        let session = cluster.nodes()[0].app().session().await?;
        table.damage(primary, FileDamage::Delete)?;
        // A backend that has the file open does not notice until a change of the table makes it open the file again.
        let read = session.run(&format!("ALTER TABLE damaged ADD unused int; {}", damage::DIGEST)).await;
        let error = read.err().context("the deleted file was read")?;
        ensure!(error.to_string().contains("could not open file"), "{error}");
        table.until_repaired(cluster, primary).await?;
        copies::close(cluster, ledger).await.map(drop)
    });
}

/// Files are created, extended, truncated, rewritten and dropped, while one scrub follows the other.
pub async fn scrub_under_churn(owner: &Cluster, scrubbed: &Cluster, time: Duration) -> anyhow::Result<()> {
    const CHURN: [&str; 12] = [
        "CREATE TABLE churn AS SELECT n, repeat('x', 200) filler FROM generate_series(1, 8000) n",
        "CREATE INDEX ON churn (n)",
        "CREATE INDEX ON churn USING hash (n)",
        "DELETE FROM churn WHERE n > 1000",
        "VACUUM churn",
        "BEGIN; INSERT INTO churn SELECT n, 'y' FROM generate_series(1, 20000) n; CREATE TABLE undone AS TABLE churn; ROLLBACK",
        "VACUUM FULL churn",
        "ALTER TABLE churn SET UNLOGGED",
        "ALTER TABLE churn SET LOGGED",
        "TRUNCATE churn",
        "INSERT INTO churn SELECT n, repeat('z', 200) FROM generate_series(1, 4000) n",
        "DROP TABLE churn",
    ];
    let (admin, session, end) =
        (scrubbed.admin().await?, owner.nodes()[0].app().session().await?, Instant::now() + time);
    admin.rows("ALTER CLUSTER SET scrub_rate = '1GB/s'").await?;
    let churn = async {
        while Instant::now() < end {
            for statement in CHURN {
                session.run(statement).await?;
            }
        }
        anyhow::Ok(())
    };
    let scrub = async {
        let mut whole = 0;
        while Instant::now() < end {
            let rows = admin.rows_within(&format!("CHECK DATABASE {DEMO_DATABASE}"), HEAL_LIMIT).await?;
            let results = rows.iter().map(|row| row.text("result")).collect::<anyhow::Result<Vec<_>>>()?;
            ensure!(
                results.len() == 3 && !results.contains(&"damaged".to_owned()),
                "a false alarm: {rows:?}"
            );
            whole += u32::from(results == ["sound"; 3]);
        }
        eprintln!("{whole} scrubs have read all replicas");
        ensure!(whole > 0, "no scrub has read all replicas");
        Ok(())
    };
    tokio::try_join!(churn, scrub).map(drop)
}

#[test]
#[ignore = "make test-all"]
fn bad_pages_and_a_missing_node_are_survived() {
    with_cluster(three(), async |cluster| {
        a_bad_page_deposes_a_primary_and_the_last_copies_are_kept(cluster).await.context("bad pages")?;
        a_database_begins_with_two_replicas_while_a_node_is_down(cluster).await.context("a missing node")
    });
}

async fn a_bad_page_deposes_a_primary_and_the_last_copies_are_kept(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let admin = cluster.admin().await?;
    let primary = view.primary()?;
    let table = VictimTable::create(cluster, &view).await?;
    // A restart empties its buffers, and a switchover back makes it the primary again.
    admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), HEAL_LIMIT).await?;
    cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    ensure!(admin.damage().await?.is_empty(), "chaos would see damage in a healthy cluster");
    table.damage(primary, FileDamage::FlipBit(77))?;
    admin
        .run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {}", primary.node), HEAL_LIMIT)
        .await?;
    let session = cluster.nodes()[0].app().session().await?;
    let error = session.run(damage::DIGEST).await.err().context("the bad page was not read")?;
    ensure!(error.to_string().contains("invalid page"), "{error}");
    let view = table.until_repaired(cluster, primary).await?;
    admin.until_row("SHOW EVENTS", &[("event", "damaged"), ("reason", "wrong checksum")], HEAL_LIMIT).await?;
    ensure!(!admin.damage().await?.is_empty(), "chaos would miss this damage");

    let primary = view.primary()?;
    admin.rows(&format!("REBUILD REPLICA {DEMO_DATABASE} ON {}", primary.node)).await?;
    let other = &view.secondaries().next().context("a secondary")?.node;
    let (_, refusal) = admin.expect_error(&format!("REBUILD REPLICA {DEMO_DATABASE} ON {other}")).await?;
    ensure!(refusal.contains("is needed"), "{refusal}");
    let view = table.until_repaired(cluster, primary).await?;

    let table = VictimTable::create(cluster, &view).await?;
    view.replicas.iter().try_for_each(|replica| table.damage(replica, FileDamage::FlipBit(5)))?;
    ensure!(damage::check(cluster).await?.len() == 3, "not all damage was found");
    admin
        .until_row("SHOW STATUS", &[("severity", "critical"), ("code", "all_replicas_damaged")], HEAL_LIMIT)
        .await?;
    let (_, metrics) = driver::http_get(cluster.nodes()[0].http, "/metrics").await?;
    ensure!(metrics.contains("damaged_replicas{server=\"demo\",database=\"app\"} 3"), "{metrics}");
    cluster.nodes()[0].app().session().await?.run("DROP TABLE damaged").await?;
    ensure!(damage::check(cluster).await?.is_empty(), "the marks outlive the table");
    admin.until_row("SHOW STATUS", &[("state", "healthy")], HEAL_LIMIT).await?;
    let ids = |replicas: &[quorate_integration::admin::ReplicaRow]| {
        BTreeSet::from_iter(replicas.iter().map(|r| r.replica.clone()))
    };
    ensure!(ids(&admin.replicas().await?) == ids(&view.replicas), "a replica was given up");
    Ok(())
}

async fn a_database_begins_with_two_replicas_while_a_node_is_down(
    cluster: &mut Cluster,
) -> anyhow::Result<()> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    nemesis::kill_node(cluster, "n3")?;
    let admin = cluster.admin().await?;
    admin.until_row("SHOW NODES", &[("node", "n3"), ("state", "down")], HEAL_LIMIT).await?;
    admin.run_operation("CREATE DATABASE demo.second", HEAL_LIMIT).await?;
    cluster.nodes()[0]
        .app()
        .with_database("second")
        .session()
        .await?
        .run("CREATE TABLE t AS SELECT 1")
        .await?;
    admin.until_row("SHOW STATUS", &[("name", "demo.second"), ("copies", "2/3")], HEAL_LIMIT).await?;
    cluster.start_node("n3").await?;
    let view = cluster.wait_healthy("demo.second", 3, HEAL_LIMIT).await?;
    ensure!(copies::agree(&view, "SELECT count(*)::text FROM t").await? == "1", "the row is lost");
    Ok(())
}

#[test]
#[ignore = "make test-all"]
fn a_short_file_is_reported_and_a_nodes_own_files_heal() {
    with_cluster(three(), async |cluster| {
        a_secondarys_unreadable_file_is_found_without_a_scrub(cluster).await.context("an unreadable file")?;
        a_write_to_a_short_file_on_the_primary_is_told_until_its_table_is_rewritten(cluster)
            .await
            .context("a short file")?;
        own_files::a_node_heals_its_own_files_and_has_no_twin(cluster).await.context("a node's own files")
    });
}

async fn a_secondarys_unreadable_file_is_found_without_a_scrub(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let table = VictimTable::create(cluster, &view).await?;
    let mut secondaries = view.secondaries();
    let (victim, other) = secondaries.next().zip(secondaries.next()).context("two secondaries")?;
    table.damage(victim, FileDamage::Forbid)?;
    // The files are listed every ten minutes, and whenever the followers change.
    nemesis::kill_postmaster(other)?;
    table.until_repaired(cluster, victim).await.map(drop)
}

async fn a_write_to_a_short_file_on_the_primary_is_told_until_its_table_is_rewritten(
    cluster: &Cluster,
) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let table = VictimTable::create(cluster, &view).await?;
    let victim = view.primary()?;
    let admin = cluster.admin().await?;
    let app = cluster.nodes()[0].app();
    table.damage(victim, FileDamage::Shorten)?;
    app.session().await?.run("DELETE FROM damaged").await?;
    ensure!(damage::check(cluster).await? == [victim.replica.clone()], "the short file was not found");
    wait::until("the replica is replaced", HEAL_LIMIT, async || {
        let now = admin.database(DEMO_DATABASE).await?;
        let is_done =
            now.is_healthy_with(3) && now.replicas.iter().all(|other| other.replica != victim.replica);
        Ok(if is_done { Ok(()) } else { Err(now) })
    })
    .await?;
    ensure!(damage::check(cluster).await?.is_empty());
    admin.until_row("SHOW STATUS", &[("severity", "critical"), ("code", "rows_lost")], HEAL_LIMIT).await?;
    app.session().await?.run("VACUUM FULL damaged").await?;
    damage::check(cluster).await?;
    admin.until_row("SHOW STATUS", &[("state", "healthy")], HEAL_LIMIT).await.map(drop)
}

#[test]
#[ignore = "make test-all"]
fn a_lost_disk_is_rebuilt_beside_a_bad_page_on_the_primary() {
    with_cluster(three(), async |cluster| {
        repairs::a_copy_does_not_fail_for_ever_on_a_bad_page(cluster).await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_secondary_is_restarted_and_then_rebuilt_in_place() {
    // The demo's short timer could drop the replica during a restart, before any repair asks for that.
    let settings = vec![("replace_after_s", "3600".to_owned())];
    with_cluster(ClusterOptions { settings, ..three() }, async |cluster| {
        repairs::a_secondary_without_its_shared_memory_is_restarted(cluster)
            .await
            .context("shared memory")?;
        repairs::a_secondary_that_no_restart_helps_is_rebuilt_in_place(cluster).await.context("a lost file")
    });
}
