//! Promise: a former primary whose WAL diverged is rewound and rejoins under the same id, without its
//! unacknowledged writes. If the rewind is interrupted, the replica is dropped and rebuilt.

use anyhow::{Context, ensure};
use quorate_integration::admin::{DatabaseView, ReplicaRow};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, copies, leftovers, nemesis, size, wait, with_cluster,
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
    nemesis::kill_postmaster(&former)?;
    stopped.undo()?;
    ensure!(commit.await?.is_err(), "a commit that nobody acknowledged was called a success");
    cluster.wait_failover(DEMO_DATABASE, &former.node, HEAL_LIMIT).await?;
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
