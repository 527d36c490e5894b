//! Promise: a commit is acknowledged only once a quorum has it, even if a function turns `synchronous_commit`
//! off, with or without `commits = 'strict'`.

use crate::commit::watch;
use anyhow::{Context, ensure};
use quorate_integration::admin::DatabaseView;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, TestSession, copies, nemesis, size, with_cluster,
};
use std::time::Duration;

/// Shorter than `replace_after`, after which a new secondary could release the reply.
const UNBLOCKED_LIMIT: Duration = Duration::from_secs(12);
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
const GAP_LIMIT: Duration = Duration::from_secs(20);

/// Builds the setting's name at run time, so that the proxy cannot see it.
const WEAK: &str = "CREATE FUNCTION weak() RETURNS void LANGUAGE plpgsql AS \
    $$ BEGIN PERFORM set_config('synchronous' || '_commit', 'off', false); END $$";

#[test]
fn a_strict_database_acknowledges_only_what_the_quorum_has() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let first = cluster.nodes()[0].app().session().await?;
        first.run("CREATE TABLE weakly (id int)").await?;
        first.run(WEAK).await?;
        // Only sessions that never saw its text call it.
        drop(first);
        acknowledged_by_the_instance(&view).await?;
        held_without_a_quorum(cluster).await.context("guarded commits")?;

        set(cluster, "strict").await?;
        held_without_a_quorum(cluster).await.context("strict commits")?;
        if !size::is_full() {
            return Ok(());
        }

        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        nemesis::kill_postmaster(before.primary()?)?;
        cluster.wait_failover(DEMO_DATABASE, &before.primary()?.node, GAP_LIMIT).await?;
        held_without_a_quorum(cluster).await.context("strict commits after a failover")?;

        set(cluster, "guarded").await?;
        held_without_a_quorum(cluster).await.context("guarded commits again")
    });
}

async fn set(cluster: &Cluster, commits: &str) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET commits = '{commits}'")).await?;
    let shown = admin.rows("SHOW DATABASES").await?.first().context("no database")?.text("commits")?;
    ensure!(shown == commits, "SHOW DATABASES says {shown}");
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.map(drop)
}

/// One session per node, with `synchronous_commit` off.
async fn weakened(cluster: &Cluster) -> anyhow::Result<Vec<TestSession>> {
    let mut sessions = Vec::new();
    for node in cluster.nodes() {
        let session = node.app().session().await?;
        session.run("SELECT weak()").await?;
        let shown = session.value("SELECT current_setting('synchronous_commit')").await?;
        ensure!(shown.as_deref() == Some("off"), "the function had no effect: {shown:?}");
        sessions.push(session);
    }
    Ok(sessions)
}

/// The control case: without the proxy, PostgreSQL does not wait.
async fn acknowledged_by_the_instance(view: &DatabaseView) -> anyhow::Result<()> {
    let stopped = nemesis::stop_instances(view.secondaries())?;
    let weakly = "SELECT weak(); INSERT INTO weakly VALUES (0)";
    let commit = copies::execute(view.primary()?, &view.row.database, weakly);
    let answered = tokio::time::timeout(UNBLOCKED_LIMIT, commit).await;
    answered.context("the test shows nothing: a commit that was told not to wait has waited")??;
    ensure!(stopped.broken().is_empty(), "the pause did not hold: {:?}", stopped.broken());
    stopped.undo()
}

async fn held_without_a_quorum(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let sessions = weakened(cluster).await?;
    let observer = cluster.nodes()[0].app().session().await?;
    let rows = "SELECT count(*) FROM weakly";
    let before: usize = observer.value(rows).await?.context("no count")?.parse()?;
    let stopped = nemesis::stop_instances(view.secondaries())?;
    let mut commits = tokio::task::JoinSet::new();
    for session in sessions {
        commits.spawn(async move { session.run("INSERT INTO weakly VALUES (1)").await });
    }
    let expected = before + commits.len();
    let answered = tokio::time::timeout(watch(), commits.join_next()).await;
    ensure!(answered.is_err(), "a commit was answered that no secondary has: {answered:?}");
    ensure!(stopped.broken().is_empty(), "the pause did not hold: {:?}", stopped.broken());
    stopped.undo()?;
    let all = async {
        while let Some(commit) = commits.join_next().await {
            commit.context("a writer panicked")??;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(ANSWER_LIMIT, all).await.context("commits that waited were not answered")??;
    let after: usize = observer.value(rows).await?.context("no count")?.parse()?;
    ensure!(after == expected, "{after} rows, of {expected} that were acknowledged");
    Ok(())
}
