//! Promise: a former primary whose WAL diverged is rewound and rejoins under the same id, without its
//! unacknowledged writes. If the rewind is interrupted, the replica is dropped and rebuilt. Two of three nodes
//! open their database in this way without the third.

use crate::coordinator_loss::{ALLOCATION, REPAIR, arrange, begin};
use anyhow::{Context, ensure};
use quorate_integration::admin::{DatabaseView, ReplicaRow};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, copies, failpoints, leftovers, nemesis, size, wait, with_cluster,
};
use std::path::PathBuf;
use std::time::Duration;

/// More WAL than the socket buffers hold, so that the rest exists only on the primary.
const TAIL: &str = "INSERT INTO tail SELECT n, repeat('x', 500) FROM generate_series(1, 60000) n";
const TAIL_BYTES: u64 = 24 << 20;

#[test]
fn a_former_primary_is_rewound_and_votes_again() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let app = cluster.nodes()[0].app();
        app.session().await?.run("CREATE TABLE tail (n int, filler text); CREATE TABLE kept (n int)").await?;

        let former = lose_with_a_tail(cluster).await?;
        app.session().await?.run("INSERT INTO kept VALUES (1)").await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        eprintln!("{} was primary on {}; now {:?}", former.replica, former.node, after.replicas);
        let back = after.replicas.iter().find(|r| r.replica == former.replica);
        let back = back.context("the former primary was rebuilt under another id")?;
        ensure!(back.role == "secondary" && back.node == former.node, "it does not vote again: {back:?}");
        for (what, part) in [("divergent", "it is rewound"), ("rewound", "is past its floor")] {
            let events = cluster.admin().await?.rows("SHOW EVENTS").await?;
            let found = events.iter().any(|e| e.text("reason").is_ok_and(|r| r.contains(part)));
            ensure!(found, "no event tells that it was {what}: {events:?}");
        }
        agree(&after, "0 of the tail, 1 kept").await?;
        if size::is_full() { interrupted_rewind(cluster).await } else { Ok(()) }
    });
}

#[test]
#[ignore = "make test-all"]
fn a_failover_that_loses_its_voter_rewinds_the_former_primary() {
    with_cluster(three_nodes(), async |cluster| {
        create_tables(cluster).await?;
        let (former, gone) = lose_the_voter_of_a_failover(cluster).await?;
        cluster.start_node(&former.node).await?;
        commits_with(cluster, &former, &gone).await
    });
}

#[test]
#[ignore = "make test-all"]
fn two_of_three_nodes_open_after_a_power_cut() {
    with_cluster(three_nodes(), async |cluster| {
        create_tables(cluster).await?;
        let former = kill_node_with_a_tail(cluster).await?;
        let view = cluster.wait_failover(DEMO_DATABASE, &former.node, HEAL_LIMIT).await?;
        let gone = view.primary()?.node.clone();
        let third =
            view.replicas.iter().find(|r| r.node != gone && r.node != former.node).context("a third")?;
        nemesis::kill_node(cluster, &gone)?;
        nemesis::kill_node(cluster, &third.node)?;
        cluster.launch_node(&former.node)?;
        cluster.start_node(&third.node).await?;
        commits_with(cluster, &former, &gone).await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_repair_before_the_barrier_survives_its_coordinator() {
    for point in REPAIR {
        with_cluster(three_nodes(), async |cluster| {
            create_tables(cluster).await?;
            let (former, gone) = lose_the_voter_of_a_failover(cluster).await?;
            if *point == ALLOCATION {
                // A broken link fails the copy before each rewind, so the replica is set aside and rebuilt.
                std::os::unix::fs::symlink("missing", former.data_directory.join("broken"))?;
            }
            // No election covers without the former primary, which cannot start while this is in its way.
            let obstacle = former.data_directory.join("recovery.signal");
            std::fs::create_dir(&obstacle)?;
            cluster.start_node(&former.node).await?;
            let leader = failpoints::leader_of(&cluster.others(&gone)).await?;
            failpoints::arm(&leader, point).await?;
            std::fs::remove_dir(&obstacle)?;
            failpoints::wait_dead(cluster, &leader, point).await?;
            cluster.start_node(&leader.name).await?;
            commits_without(cluster, &former, &gone).await.map(drop)
        });
    }
}

fn three_nodes() -> ClusterOptions {
    let settings = vec![("replace_after_s", "3600".to_owned())];
    ClusterOptions { nodes: 3, failpoints: true, settings, ..ClusterOptions::default() }
}

async fn create_tables(cluster: &Cluster) -> anyhow::Result<()> {
    let session = cluster.nodes()[0].app().session().await?;
    session.run("CREATE TABLE tail (n int, filler text); CREATE TABLE kept AS SELECT 1 AS n").await?;
    Ok(())
}

/// Leaves only a promoted candidate running. Returns the divergent former primary, and the voter's node.
async fn lose_the_voter_of_a_failover(cluster: &mut Cluster) -> anyhow::Result<(ReplicaRow, String)> {
    const POINT: &str = "promoting::after_promote";
    // Only writes show that the replicas have caught up.
    let ledger = begin(cluster).await?;
    let (leader, before) = arrange(cluster, false).await?;
    ledger.end(&leader.app()).await?.verify()?;
    failpoints::arm(&leader, POINT).await?;
    let former = kill_node_with_a_tail(cluster).await?;
    failpoints::wait_dead(cluster, &leader, POINT).await?;
    let other = before.secondaries().find(|r| r.node != leader.name).context("another secondary")?;
    let is_voter = copies::query(other, "app", "SELECT pg_is_in_recovery()::text").await? == "true";
    if is_voter {
        nemesis::kill_node(cluster, &other.node)?;
        cluster.launch_node(&leader.name)?;
    }
    Ok((former, if is_voter { other.node.clone() } else { leader.name }))
}

/// Like [`commits_without`], and the former primary must have been rewound instead of rebuilt.
async fn commits_with(cluster: &mut Cluster, former: &ReplicaRow, gone: &str) -> anyhow::Result<()> {
    let whole = commits_without(cluster, former, gone).await?;
    ensure!(whole.replicas.iter().any(|r| r.replica == former.replica), "it was rebuilt: {whole:?}");
    Ok(())
}

/// Commits while `gone` is off, then starts that node and compares all copies.
async fn commits_without(
    cluster: &mut Cluster,
    former: &ReplicaRow,
    gone: &str,
) -> anyhow::Result<DatabaseView> {
    cluster.wait_failover(DEMO_DATABASE, gone, HEAL_LIMIT).await?;
    cluster.node(&former.node)?.app().session().await?.run("INSERT INTO kept VALUES (2)").await?;
    cluster.start_node(gone).await?;
    let whole = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    agree(&whole, "0 of the tail, 2 kept").await?;
    Ok(whole)
}

/// A replica whose rewind is interrupted is replaced by one with a new id.
async fn interrupted_rewind(cluster: &Cluster) -> anyhow::Result<()> {
    let primary = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.primary()?.clone();
    let target = PathBuf::from(&primary.data_directory);
    let interrupting =
        tokio::task::spawn_blocking(move || nemesis::kill_as_it_starts("pg_rewind", &target, HEAL_LIMIT));
    let former = lose_with_a_tail(cluster).await?;
    ensure!(former.replica == primary.replica, "{former:?} was primary, not {primary:?}");
    cluster.nodes()[0].app().session().await?.run("INSERT INTO kept VALUES (2)").await?;
    let harm = interrupting.await??;
    eprintln!("killed: {:?}", harm.victims);
    let after = wait::until("another copy in its place", HEAL_LIMIT, async || {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let is_there = view.replicas.iter().any(|r| r.replica == former.replica);
        Ok(if is_there { Err(view) } else { Ok(view) })
    })
    .await?;
    let kept = after.replicas.iter().filter(|r| r.replica != former.replica).count();
    ensure!(kept == 3 && after.replicas.len() == 3, "{:?}", after.replicas);
    agree(&after, "0 of the tail, 2 kept").await?;
    leftovers::wait_clean(cluster).await
}

/// Kills the primary while it has WAL that no standby has, and returns it.
async fn lose_with_a_tail(cluster: &Cluster) -> anyhow::Result<ReplicaRow> {
    let former = kill_with_a_tail(cluster, |former| nemesis::kill_postmaster(former).map(drop)).await?;
    cluster.wait_failover(DEMO_DATABASE, &former.node, HEAL_LIMIT).await?;
    Ok(former)
}

async fn kill_node_with_a_tail(cluster: &Cluster) -> anyhow::Result<ReplicaRow> {
    kill_with_a_tail(cluster, |former| nemesis::kill_node(cluster, &former.node).map(drop)).await
}

async fn kill_with_a_tail(
    cluster: &Cluster,
    kill: impl FnOnce(&ReplicaRow) -> anyhow::Result<()>,
) -> anyhow::Result<ReplicaRow> {
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let former = before.primary()?.clone();
    let stopped = nemesis::stop_instances(before.secondaries())?;
    let writer = cluster.node(&former.node)?.app().session().await?;
    let from = written(cluster, &former.replica).await?;
    let commit = tokio::spawn(async move { writer.run(TAIL).await });
    wait::until("the tail is on the primary's disk", Duration::from_secs(10), async || {
        let to = written(cluster, &former.replica).await?;
        Ok(if to.saturating_sub(from) >= TAIL_BYTES { Ok(()) } else { Err(to.saturating_sub(from)) })
    })
    .await?;
    ensure!(!commit.is_finished(), "a commit was answered without a secondary");
    ensure!(stopped.broken().is_empty(), "the pause did not hold: {:?}", stopped.broken());
    kill(&former)?;
    stopped.undo()?;
    ensure!(commit.await?.is_err(), "a commit that nobody acknowledged was called a success");
    Ok(former)
}

async fn agree(view: &DatabaseView, expected: &str) -> anyhow::Result<()> {
    let held = "SELECT (SELECT count(*) FROM tail) || ' of the tail, ' || count(*) || ' kept' FROM kept";
    let held = copies::agree(view, held).await?;
    eprintln!("every copy: {held}");
    ensure!(held == expected, "every copy holds {held}");
    Ok(())
}

/// The replica's flush position, in bytes.
async fn written(cluster: &Cluster, replica: &str) -> anyhow::Result<u64> {
    let rows = cluster.admin().await?.replicas().await?;
    let row = rows.into_iter().find(|r| r.replica == replica).context("the replica is not shown")?;
    let (high, low) = row.flush_lsn.split_once('/').context("not a position")?;
    Ok((u64::from_str_radix(high, 16)? << 32) + u64::from_str_radix(low, 16)?)
}
