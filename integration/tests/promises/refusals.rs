//! Promise: a full node and a stopped database are refused with the SQLSTATE that Postgres would use and a message
//! that says what to do; and neither outlasts its cause.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, nemesis, size, wait, with_cluster,
};
use std::time::{Duration, Instant};

const FULL: usize = 5;

fn hold() -> Duration {
    Duration::from_secs(size::pick(2, 5))
}

#[test]
fn a_full_node_and_a_stopped_database_say_so() {
    let settings = vec![("hold_s", hold().as_secs().to_string()), ("max_sessions", FULL.to_string())];
    let options = ClusterOptions { nodes: size::pick(3, 4), settings, ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        full_node(cluster).await.context("a full node")?;
        stopped_database(cluster).await.context("a stopped database")
    });
}

async fn full_node(cluster: &Cluster) -> anyhow::Result<()> {
    let port = cluster.nodes()[0].app();
    let mut sessions = Vec::new();
    for _ in 0..FULL {
        sessions.push(port.session().await?);
    }
    let message = expect_sqlstate(port.connect().await, "53300", "one session too many")?;
    ensure!(
        message.contains(&FULL.to_string()) || message.contains("HINT"),
        "does not say what to do: {message}"
    );
    eprintln!("{message}");
    for session in &sessions {
        ensure!(session.value("SELECT 1").await?.as_deref() == Some("1"), "a session of a full node");
    }
    cluster.nodes()[1].app().session().await.context("another node is not full")?;

    let admin = cluster.admin().await?;
    admin.rows("CREATE SERVER other ADMIN other PASSWORD 'other'").await?;
    admin.run_operation("CREATE DATABASE other.shop", HEAL_LIMIT).await?;
    sessions[0].run("BEGIN; SELECT 1").await?;
    let _other =
        Endpoint::new(port.port, "other", "other", "shop").session().await.context("another tenant")?;
    let end = sessions[1].wait_end(HEAL_LIMIT).await.context("the oldest idle session")?;
    ensure!(end.code.as_deref() == Some("57P01") && end.text.contains("full node"), "{end:?}");
    sessions[0].run("COMMIT").await?;
    expect_sqlstate(port.connect().await, "53300", "the tenant with the most sessions")?;
    drop(sessions.pop());
    wait::until("a free session slot", HEAL_LIMIT, async || {
        Ok(port.connect().await.map_err(|e| e.to_string()))
    })
    .await?;
    Ok(())
}

/// With the primary killed and both secondaries stopped, no election can succeed.
async fn stopped_database(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let node = cluster.nodes().last().context("a node")?;
    let waiting = node.app().session().await?;
    let stopped = nemesis::stop_instances(view.secondaries())?;
    nemesis::kill_postmaster(view.primary()?)?;
    let began = Instant::now();
    let message = expect_sqlstate(node.app().connect().await, "57P03", "a stopped database")?;
    ensure!(began.elapsed() >= hold() / 2, "refused after {:?}, not held first", began.elapsed());
    ensure!(message.contains("HINT") || message.contains("SHOW"), "does not say what to do: {message}");
    eprintln!("after {:?}: {message}", began.elapsed());
    drop(waiting);
    stopped.undo()?;
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.context("after SIGCONT")?;
    let value = node.app().session().await?.value("SELECT 1").await?;
    ensure!(value.as_deref() == Some("1"));
    Ok(())
}
