//! Promise: with `reads = 'confirm'`, a result leaves only after a voter has confirmed the primary,
//! regardless of clocks. Results wait while the voters' daemons are paused, and a paused primary returns
//! nothing stale.

use crate::pause_node::pause;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::nemesis::Pause;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, nemesis, size, with_cluster,
};
use std::time::Duration;

/// How long a result must stay blocked: longer than any lease, shorter than the demo's `replace_after`.
const WATCH: Duration = Duration::from_secs(3);
/// Shorter than `replace_after`, after which a new secondary could release the reply.
const UNBLOCKED_LIMIT: Duration = Duration::from_secs(12);
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_secs(8);

#[test]
fn a_result_waits_for_a_voters_confirmation() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let first = ports[0].session().await?;
        first.run("CREATE TABLE counter (value int); INSERT INTO counter VALUES (0)").await?;
        let admin = cluster.admin().await?;
        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET reads = 'confirm'")).await?;
        let shown = admin.rows("SHOW DATABASES").await?.first().context("no database")?.text("reads")?;
        ensure!(shown == "confirm", "SHOW DATABASES says {shown}");
        check_confirmations(cluster).await?;
        if !size::is_full() {
            return Ok(());
        }

        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        for kind in [Pause::Daemon, Pause::Whole] {
            pause(cluster, &ledger, kind, PAUSE).await.with_context(|| format!("{kind:?} paused"))?;
        }
        copies::close(cluster, ledger).await.map(drop)
    });
}

/// Confirmations come from the voters' daemons, not from their instances.
async fn check_confirmations(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let session = cluster.node(&view.primary()?.node)?.app().session().await?;
    let read = "SELECT value FROM counter";
    {
        let stopped = nemesis::stop_instances(view.secondaries())?;
        let value = tokio::time::timeout(UNBLOCKED_LIMIT, session.value(read)).await;
        ensure!(value.context("no result, and only Postgres was stopped")??.as_deref() == Some("0"));
        stopped.undo()?;
    }
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let mut paused = Vec::new();
    for secondary in view.secondaries() {
        paused.push(nemesis::pause_node(cluster, &secondary.node, Pause::Daemon)?);
    }
    let mut asking = tokio::spawn(async move { session.value(read).await });
    let reply = tokio::time::timeout(WATCH, &mut asking).await;
    ensure!(reply.is_err(), "a result left that no voter had confirmed: {reply:?}");
    for one in &paused {
        ensure!(one.broken().is_empty(), "the pause did not hold: {:?}", one.broken());
        one.undo()?;
    }
    let reply =
        tokio::time::timeout(ANSWER_LIMIT, asking).await.context("no result, though voters run")??;
    ensure!(reply?.as_deref() == Some("0"), "another value");
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.map(drop)
}
