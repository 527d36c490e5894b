//! Promise: a change stream has every commit and no other, through failovers, switchovers, moves and rebuilds. A slot that
//! cannot be kept is lost loudly.

mod consumers;
pub mod limits;

use crate::applications::login;
use crate::coordinator_loss::{GAP_LIMIT, begin};
use anyhow::{Context, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::faults::{ClusterFault, ClusterFaultKind};
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::stream::{self, LedgerStream};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, binaries, faults, ledger, nemesis, size, wait,
    with_cluster,
};
use std::time::Duration;

/// Turns `logical` on, and returns the port of each node for a role that may consume.
pub async fn enable(cluster: &Cluster) -> anyhow::Result<Vec<Endpoint>> {
    let app = stream::enable(cluster, DEMO_DATABASE).await?.remove(0);
    let create = "CREATE ROLE feed LOGIN REPLICATION PASSWORD 'feed'; GRANT CONNECT ON DATABASE app TO feed";
    app.session().await?.run(create).await?;
    Ok(cluster.nodes().iter().map(|node| login(&node.app(), "feed@demo", "feed")).collect())
}

async fn kill_primary(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    nemesis::kill_postmaster(view.primary()?)?;
    cluster.wait_failover(DEMO_DATABASE, &view.primary()?.node, HEAL_LIMIT).await.map(drop)
}

#[test]
fn a_stream_has_every_commit_and_no_other() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let (admin, app) = (cluster.admin().await?, cluster.nodes()[0].app());
        limits::refused(&app, "IDENTIFY_SYSTEM", "logical replication is off").await?;
        let ports = enable(cluster).await?;
        app.session().await?.run("ALTER ROLE demo PASSWORD 'demo'").await.context("with REPLICATION")?;
        let (mut live, mut away) =
            (LedgerStream::create(&ports[0], "live").await?, LedgerStream::create(&ports[1], "away").await?);
        limits::a_consumer_is_confined(&app, &ports[2]).await?;
        live.start(&ports, "live");
        let ledger = begin(cluster).await?;
        kill_primary(cluster).await?;
        ledger.progress(20, GAP_LIMIT).await?;

        // The slots must get to a replica that has never had them, and then to a primary.
        admin.wait_verdicts_ok(HEAL_LIMIT).await?;
        let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let is_free = |node: &&Node| view.replicas.iter().all(|replica| replica.node != node.name);
        let (from, to) = (
            &view.secondaries().next().context("a secondary")?.node,
            &cluster.nodes().iter().find(is_free).context("a node")?.name,
        );
        admin
            .run_operation(&format!("MOVE REPLICA {DEMO_DATABASE} FROM {from} TO {to}"), OPERATION_LIMIT)
            .await?;
        admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {to}"), OPERATION_LIMIT).await?;
        ledger.progress(20, GAP_LIMIT).await?;
        ledger.end(&app).await?.verify()?;
        let row = admin.until_row("SHOW SLOTS", &[("slot", "away"), ("copies", "3")], HEAL_LIMIT).await?;
        ensure!(row.text("state")? == "inactive" && row.number::<u64>("lag_bytes")? > Some(0), "{row:?}");
        away.start(&ports, "away");
        live.verify(&app).await?;
        let (streamed, present) = (away.drain(&app).await?, ledger::present(&app).await?);
        stream::compare(&streamed, &present)?;
        ensure!(
            stream::compare(&streamed[1..], &present).is_err()
                && stream::compare(&streamed, &present[1..]).is_err()
        );
        away.stop().await;

        nothing_is_sent_without_a_quorum(cluster, &mut live, &ports).await?;
        limits::an_abandoned_slot_is_lost_alone(cluster, &live, &ports[0]).await
    });
}

/// The consumer takes the name of a voter.
async fn nothing_is_sent_without_a_quorum(
    cluster: &Cluster,
    stream: &mut LedgerStream,
    ports: &[Endpoint],
) -> anyhow::Result<()> {
    let (view, app) = (cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?, cluster.nodes()[0].app());
    let session = app.session().await?;
    let voter = session
        .value("SELECT min(application_name) FROM pg_stat_replication WHERE sync_state = 'quorum'")
        .await?;
    stream.stop().await;
    stream.start(ports, &voter.context("no voter")?);
    stream.drain(&app).await?;
    let stopped = anyhow::Result::<Vec<_>>::from_iter(view.secondaries().map(nemesis::stop_walreceiver))?;
    let mut commit =
        std::pin::pin!(session.run("SELECT pg_logical_emit_message(true, 'ledger', 'alone'::text)"));
    let early = tokio::time::timeout(Duration::from_millis(1500), &mut commit).await;
    let is_sent = stream.has_marker("alone");
    stopped.iter().try_for_each(nemesis::ProcessFault::undo)?;
    ensure!(early.is_err() && !is_sent, "on the primary alone, a commit gave {early:?}; streamed: {is_sent}");
    commit.await?;
    wait::until_true("the commit in the stream", HEAL_LIMIT, || stream.has_marker("alone")).await
}

/// The seed decides which kinds each major gets.
#[test]
#[ignore = "make test-all"]
fn every_kind_of_fault_on_15_or_18() {
    faults_on(None, |seed, kinds| faults::each_once(seed, kinds).into_iter().step_by(2).collect());
    faults_on(Some(18), |seed, kinds| {
        faults::each_once(seed, kinds).into_iter().skip(1).step_by(2).collect()
    });
}

#[test]
#[ignore = "make soak"]
fn soak_two_hundred_faults_on_15() {
    faults_on(None, |seed, kinds| faults::random(seed, 200, kinds));
}

#[test]
#[ignore = "make soak"]
fn soak_two_hundred_faults_on_18() {
    faults_on(Some(18), |seed, kinds| faults::random(seed, 200, kinds));
}

/// One consumer follows all the time. The other is away for ten faults at a time.
fn faults_on(major: Option<u32>, draw: fn(u64, &[ClusterFaultKind]) -> Vec<ClusterFault>) {
    let seed = std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(size::seed);
    eprintln!("SEED={seed}");
    let (pg_bin, limit) =
        (major.map(|major| binaries::postgres_major(major).unwrap()), Duration::from_secs(3 * 3600));
    with_cluster(
        ClusterOptions { links: true, pg_bin, limit: Some(limit), ..ClusterOptions::default() },
        async |cluster| {
            let (ports, app) = (enable(cluster).await?, cluster.nodes()[0].app());
            let (mut live, mut away) = (
                LedgerStream::create(&ports[0], "live").await?,
                LedgerStream::create(&ports[1], "away").await?,
            );
            live.start(&ports, "live");
            for batch in draw(seed, &faults::possible(cluster)).chunks(10) {
                faults::run(cluster, batch, Some(limit)).await?;
                away.start(&ports, "away");
                eprintln!(
                    "the streams have all {} and {} rows",
                    live.verify(&app).await?,
                    away.verify(&app).await?
                );
                away.stop().await;
            }
            Ok(())
        },
    );
}
