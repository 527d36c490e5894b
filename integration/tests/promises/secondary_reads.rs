//! Promise: a reading session runs on a secondary, sees every commit that was acknowledged before its request, and cannot
//! hurt the database.

mod accounting;
mod faults;
mod sessions;

use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::sql::TestSession;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, binaries, wait, with_cluster};

const READING_NAME: &str = "app~read";

#[test]
fn reads_on_secondaries_are_fresh_and_harmless() {
    with_cluster(options(), async |cluster| scenario(cluster).await);
}

#[test]
#[ignore = "make test-all"]
fn the_same_holds_on_postgres_18() {
    let pg_bin = Some(binaries::postgres_major(18).unwrap());
    with_cluster(ClusterOptions { pg_bin, ..options() }, async |cluster| scenario(cluster).await);
}

#[test]
#[ignore = "make test-all"]
fn a_reader_that_cannot_be_interrupted_does_not_prevent_a_failover() {
    with_cluster(options(), async |cluster| {
        prepare(cluster).await?;
        set(cluster, "secondary_reads = 'on'").await?;
        faults::frozen_readers(cluster).await
    });
}

fn options() -> ClusterOptions {
    ClusterOptions { nodes: 3, ..ClusterOptions::default() }.patient()
}

async fn scenario(cluster: &mut Cluster) -> anyhow::Result<()> {
    prepare(cluster).await?;
    sessions::follow_the_setting(cluster).await.context("the setting")?;
    for mode in ["transaction", "session"] {
        set(cluster, &format!("pool_mode = '{mode}'")).await?;
        sessions::are_fresh(cluster).await.with_context(|| format!("freshness in {mode} mode"))?;
        faults::lagging_secondaries(cluster).await.with_context(|| format!("lag in {mode} mode"))?;
    }
    accounting::check(cluster).await.context("accounting")?;
    faults::conflicts(cluster).await.context("recovery conflicts")?;
    faults::stuck_reader(cluster).await.context("a client that does not read")?;
    faults::refused_logins(cluster).await.context("a secondary that refuses a login")?;
    faults::lost_secondary(cluster).await.context("a lost secondary")?;
    let read_port = faults::vacuum_goes_on(cluster).await.context("vacuum")?;
    sessions::drivers(cluster, read_port).await.context("drivers")
}

async fn prepare(cluster: &Cluster) -> anyhow::Result<()> {
    let schema =
        "CREATE TABLE counter AS SELECT 0 AS n; CREATE TABLE wide AS SELECT repeat('x', 1000) AS filler";
    cluster.nodes()[0].app().session().await?.run(schema).await
}

/// Returns when every node has the change.
async fn set(cluster: &Cluster, setting: &str) -> anyhow::Result<()> {
    cluster.admin().await?.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET {setting}")).await?;
    for node in cluster.nodes() {
        quorate_integration::AdminClient::open([node]).await?.databases().await?;
    }
    Ok(())
}

/// The primary, and then the secondaries.
async fn replicas(cluster: &Cluster) -> anyhow::Result<[ReplicaRow; 3]> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let all = Vec::from_iter([view.primary()?].into_iter().chain(view.secondaries()).cloned());
    all.try_into().ok().context("not three replicas")
}

fn reading_at(cluster: &Cluster, replica: &ReplicaRow) -> anyhow::Result<Endpoint> {
    Ok(cluster.node(&replica.node)?.app().with_database(READING_NAME))
}

async fn is_on_secondary(session: &TestSession) -> anyhow::Result<bool> {
    Ok(session.value("SELECT pg_is_in_recovery()").await?.as_deref() == Some("t"))
}

async fn until_on_secondary(session: &TestSession, is_wanted: bool) -> anyhow::Result<()> {
    let what = if is_wanted { "the session is on a secondary" } else { "the session is on the primary" };
    wait::until(what, HEAL_LIMIT, async || {
        Ok((is_on_secondary(session).await? == is_wanted).then_some(()).ok_or(()))
    })
    .await?;
    ensure!(session.end().is_none(), "the session has ended");
    Ok(())
}

/// A reading session that has entered at the node of `entry`, once it is on a secondary.
async fn reader(cluster: &Cluster, entry: &ReplicaRow) -> anyhow::Result<TestSession> {
    let session = reading_at(cluster, entry)?.session().await?;
    until_on_secondary(&session, true).await.map(|()| session)
}

async fn writer(cluster: &Cluster, entry: &ReplicaRow) -> anyhow::Result<TestSession> {
    cluster.node(&entry.node)?.app().session().await
}

/// Commits the counter's next value, and returns it.
async fn count_up(writer: &TestSession) -> anyhow::Result<Option<String>> {
    Ok(writer.value("UPDATE counter SET n = n + 1 RETURNING n").await?)
}

async fn expect_count(reader: &TestSession, expected: &Option<String>) -> anyhow::Result<()> {
    let found = reader.value("SELECT n FROM counter").await?;
    ensure!(found == *expected, "read {found:?} after {expected:?} was committed");
    Ok(())
}
