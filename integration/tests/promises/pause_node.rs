//! Promise: SIGSTOP of the primary's node for 30 s and then SIGCONT loses no acknowledged commit, and no result from
//! the old primary leaves after the new one opened.
//!
//! Four clients use the paused node: with a query in flight, with a query sent during the pause, in a
//! transaction, and idle. The value that they read changes during the pause. After SIGCONT each may get an
//! error or the new value, never the old one.

use anyhow::{Context, bail, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::nemesis::Pause;
use quorate_integration::sql::error_text;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, TestSession, copies, nemesis, size,
    with_cluster,
};
use std::time::{Duration, Instant};

const GAP_LIMIT: Duration = Duration::from_secs(20);
/// Longer than a client is held.
const ANSWER_LIMIT: Duration = Duration::from_secs(45);
/// Seconds that the query in flight sleeps. It must finish after the pause begins, and long before SIGCONT.
const IN_FLIGHT: &str = "2";

#[test]
fn nothing_stale_leaves_a_node_that_was_paused() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        ports[0]
            .session()
            .await?
            .run("CREATE TABLE counter (value int); INSERT INTO counter VALUES (0)")
            .await?;
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        // PostgreSQL keeps running, and its replies queue up at the gate.
        pause(cluster, &ledger, Pause::Daemon, Duration::from_secs(size::pick(3, 30)))
            .await
            .context("the daemon paused")?;
        if size::is_full() {
            // PostgreSQL resumes after SIGCONT, unaware of the failover.
            pause(cluster, &ledger, Pause::Whole, Duration::from_secs(10))
                .await
                .context("the whole node paused")?;
        }
        copies::close(cluster, ledger).await.map(drop)
    });
}

pub async fn pause(
    cluster: &mut Cluster,
    ledger: &Ledger,
    kind: Pause,
    length: Duration,
) -> anyhow::Result<()> {
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let paused = before.primary()?.node.clone();
    let tied = cluster.node(&paused)?.app();
    let others = cluster.others(&paused);
    let other = others[0].app();
    let old = counter(&other.session().await?).await?;

    let idle = tied.session().await?;
    ensure!(counter(&idle).await? == old);
    let open = tied.session().await?;
    open.run("BEGIN").await?;
    ensure!(counter(&open).await? == old);
    let late = tied.session().await?;
    ensure!(counter(&late).await? == old);
    let asking = tied.session().await?;
    let sql = format!("SELECT value FROM counter, pg_sleep({IN_FLIGHT})");
    let in_flight = tokio::spawn(async move { asking.value(&sql).await });
    // Let the query reach PostgreSQL.
    tokio::time::sleep(Duration::from_millis(500)).await;

    let harm = nemesis::pause_node(cluster, &paused, kind)?;
    // This query waits in the socket buffer until SIGCONT.
    let sent_late = tokio::spawn(async move { counter(&late).await });
    let after = cluster.wait_failover(DEMO_DATABASE, &paused, GAP_LIMIT).await?;
    eprintln!("{paused} paused ({kind:?}); open on {} after {:?}", after.primary()?.node, harm.at.elapsed());
    other.session().await?.run("UPDATE counter SET value = value + 1").await?;
    let new = counter(&other.session().await?).await?;
    ensure!(new == old + 1, "the counter went from {old} to {new}");
    ledger.progress(200, GAP_LIMIT).await?;
    tokio::time::sleep_until((harm.at + length).into()).await;
    ensure!(harm.broken().is_empty(), "the pause did not hold: {:?}", harm.broken());
    ensure!(!in_flight.is_finished() && !sent_late.is_finished(), "a paused node answered");

    harm.undo()?;
    let continued = Instant::now();
    // Query at once, before the node learns of the failover.
    let (idle_told, open_told) = tokio::join!(ask(&idle), ask(&open));
    check("an idle session", idle_told?, old, new)?;
    check("a session in a transaction", open_told?, old, new)?;
    let reply =
        tokio::time::timeout(ANSWER_LIMIT, sent_late).await.context("the late query was not answered")??;
    check("a query sent into the pause", reply.map_err(|e| format!("{e:#}")), old, new)?;
    let reply = tokio::time::timeout(ANSWER_LIMIT, in_flight)
        .await
        .context("the query in flight was not answered")??;
    let reply = match reply {
        Ok(value) => Ok(value.and_then(|v| v.parse().ok()).context("no value")?),
        Err(error) => Err(error_text(&error)),
    };
    check("the query in flight", reply, old, new)?;
    let mut asked = 0;
    while continued.elapsed() < Duration::from_secs(size::pick(1, 3)) {
        let reply = ask(&tied.session().await?).await?;
        ensure!(reply == Ok(new), "new session {asked} at the paused node was told {reply:?}, not {new}");
        asked += 1;
    }
    eprintln!("  {asked} new sessions: the new value");
    ledger.progress(200, GAP_LIMIT).await?;
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.context("after SIGCONT")?;
    eprintln!("whole again {:?} after SIGCONT", continued.elapsed());
    Ok(())
}

pub async fn counter(session: &TestSession) -> anyhow::Result<i64> {
    let value = session
        .value("SELECT value FROM counter")
        .await
        .map_err(|e| anyhow::anyhow!("{}", error_text(&e)))?;
    value.and_then(|v| v.parse().ok()).context("no counter")
}

/// Returns the value or the error text. A missing reply fails the test.
async fn ask(session: &TestSession) -> anyhow::Result<Result<i64, String>> {
    let reply = tokio::time::timeout(ANSWER_LIMIT, counter(session)).await;
    Ok(reply.with_context(|| format!("no answer within {ANSWER_LIMIT:?}"))?.map_err(|e| format!("{e:#}")))
}

fn check(who: &str, reply: Result<i64, String>, old: i64, new: i64) -> anyhow::Result<()> {
    match reply {
        Ok(value) if value == new => eprintln!("  {who}: the new value"),
        Ok(value) if value == old => {
            bail!("{who} was told {old}, the old primary's value, after the new one had {new}")
        }
        Ok(value) => bail!("{who} was told {value}, which is neither {old} nor {new}"),
        Err(reason) => eprintln!("  {who}: {reason}"),
    }
    Ok(())
}
