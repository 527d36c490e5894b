//! Promise: an isolated primary returns nothing stale. Its results stop when its lease expires, before
//! another primary opens. Its clients continue once the network heals.
//!
//! The test cuts both directions, and then only the node's outgoing links.

use crate::pause_node::counter;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::links::{Cut, DirectedLink};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, driver, size, wait, with_cluster,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

const GAP_LIMIT: Duration = Duration::from_secs(20);
/// Limit for /healthz to reflect a cut or its end.
const HEALTH_LIMIT: Duration = Duration::from_secs(15);
/// Clients that query the isolated node in a loop.
const READERS: usize = 4;
/// Longer than a client is held.
const ANSWER_LIMIT: Duration = Duration::from_secs(45);

#[test]
fn nothing_stale_leaves_a_node_that_is_cut_off() {
    with_cluster(ClusterOptions { links: true, ..ClusterOptions::default() }, async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let made = "CREATE TABLE counter (value int); INSERT INTO counter VALUES (0)";
        ports[0].session().await?.run(made).await?;
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        for only_away in size::select(&[false, true], &[false]) {
            cut_off(cluster, &ledger, only_away)
                .await
                .with_context(|| format!("only away from it: {only_away}"))?;
        }
        copies::close(cluster, ledger).await.map(drop)
    });
}

async fn cut_off(cluster: &Cluster, ledger: &Ledger, only_away: bool) -> anyhow::Result<()> {
    let links = cluster.links().context("no links")?;
    let before = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let node = before.primary()?.node.clone();
    let other = cluster.others(&node)[0].app();
    let old = counter(&other.session().await?).await?;

    let stop = Arc::new(AtomicBool::new(false));
    let mut readers = Vec::new();
    let mut last_reads = Vec::new();
    for _ in 0..READERS {
        let tied = cluster.node(&node)?.app();
        let (sender, receiver) = watch::channel(None);
        last_reads.push(receiver);
        readers.push(tokio::spawn(read(tied, stop.clone(), sender)));
    }
    let all_read_after = async |time: Instant| {
        let done = || last_reads.iter().all(|last| *last.borrow() > Some(time));
        wait::until_true("every reader has read", ANSWER_LIMIT, done).await
    };
    all_read_after(Instant::now()).await?;
    let all = links.of(&node);
    let ways: Vec<DirectedLink> = all.into_iter().filter(|(from, _)| !only_away || *from == node).collect();
    let began = Instant::now();
    let cut = Cut::begin(links, &ways)?;
    let after = cluster.wait_failover(DEMO_DATABASE, &node, GAP_LIMIT).await?;
    other.session().await?.run("UPDATE counter SET value = value + 1").await?;
    let written = Instant::now();
    eprintln!("{node} cut off; written on {} {:?} later", after.primary()?.node, began.elapsed());
    ledger.progress(100, GAP_LIMIT).await?;
    wait_for_health(cluster, &node, false).await?;
    cut.end(links)?;
    let healed = Instant::now();

    ledger.progress(100, GAP_LIMIT).await?;
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.context("after the cut")?;
    wait_for_health(cluster, &node, true).await?;
    all_read_after(healed).await?;
    stop.store(true, Ordering::SeqCst);
    let (mut in_time, mut stale, mut fresh, mut failed) = (0, 0, 0, 0);
    for reader in readers {
        let reads =
            tokio::time::timeout(ANSWER_LIMIT, reader).await.context("a reader was not answered")???;
        ensure!(
            reads.iter().any(|(at, value)| *at > healed && *value == Some(old + 1)),
            "a reader did not go on"
        );
        for (at, value) in reads {
            match value {
                Some(value) if value == old && at < written => in_time += 1,
                Some(value) if value == old => stale += 1,
                Some(value) => {
                    ensure!(value == old + 1, "{value} is neither {old} nor {}", old + 1);
                    fresh += 1;
                }
                None => failed += 1,
            }
        }
    }
    eprintln!(
        "  told the old value in time {in_time} times, late {stale}, the new one {fresh}, errors {failed}"
    );
    ensure!(stale == 0, "{stale} results of the old primary came after the new one had written");
    ensure!(in_time > 0, "nobody read before the cut");
    Ok(())
}

/// Waits until the node's /healthz matches `serves`. The other nodes must stay healthy.
async fn wait_for_health(cluster: &Cluster, name: &str, serves: bool) -> anyhow::Result<()> {
    let began = Instant::now();
    let expected = if serves { 200 } else { 503 };
    loop {
        for other in cluster.others(name) {
            let (status, output) = driver::http_get(other.http, "/healthz").await?;
            ensure!(status == 200, "{}, which is not cut off: {output}", other.name);
        }
        let (status, output) = driver::http_get(cluster.node(name)?.http, "/healthz").await?;
        if status == expected {
            ensure!(serves || output.contains("cut off"), "{output}");
            eprintln!("  {name} says {status} after {:?}", began.elapsed());
            return Ok(());
        }
        ensure!(began.elapsed() < HEALTH_LIMIT, "{name} says {status}: {output}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the time and value of each read, None for an error. Reconnects after errors.
async fn read(
    port: Endpoint,
    stop: Arc<AtomicBool>,
    last_read: watch::Sender<Option<Instant>>,
) -> anyhow::Result<Vec<(Instant, Option<i64>)>> {
    let mut reads = Vec::new();
    let mut session = None;
    while !stop.load(Ordering::SeqCst) {
        let asked = match &session {
            Some(session) => counter(session).await.ok(),
            None => match port.session().await {
                Ok(new) => {
                    session = Some(new);
                    continue;
                }
                Err(_) => None,
            },
        };
        let now = Instant::now();
        reads.push((now, asked));
        if asked.is_none() {
            session = None;
        } else {
            last_read.send_replace(Some(now));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(reads)
}
