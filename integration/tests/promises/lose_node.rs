//! Promise: `kill -9` of the primary's daemon and instances loses no acknowledged commit. After
//! `replace_after`, another node gets a third replica. A returning node's replicas rejoin or are dropped.

use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, nemesis, process, size,
    wait, with_cluster,
};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;

const GAP_LIMIT: Duration = Duration::from_secs(20);

#[test]
fn a_lost_primary_node_is_replaced_and_may_come_back() {
    let settings = size::pick(vec![("replace_after_s", "3".to_owned())], Vec::new());
    with_cluster(ClusterOptions { settings, ..ClusterOptions::default() }, async |cluster| {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let lost = before.primary()?.node.clone();
        let survivors = cluster.others(&lost);
        let ports: Vec<Endpoint> = survivors.iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        ledger.progress(200, Duration::from_secs(20)).await?;

        let harm = nemesis::kill_node(cluster, &lost)?;
        ensure!(
            harm.victims.len() > 5,
            "a node with an instance is more than {} processes",
            harm.victims.len()
        );
        ledger.progress(200, GAP_LIMIT).await?;
        let after = cluster.wait_failover(DEMO_DATABASE, &lost, GAP_LIMIT).await?;
        eprintln!("{lost} killed ({} processes); now open on {}", harm.victims.len(), after.primary()?.node);

        let names: Vec<_> = survivors.iter().collect();
        let healed = Cluster::wait_healthy_via(&names, DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(healed.replicas.iter().all(|r| r.node != lost), "a copy counts on a dead node: {healed:?}");
        let seconds = harm.at.elapsed().as_secs_f64();
        eprintln!("three copies again {seconds:.1} s after the loss: {:?}", nodes(&healed.replicas));
        ledger.progress(100, GAP_LIMIT).await?;
        let verdict = ledger.end(&ports[0]).await?;
        eprintln!("{verdict}");
        verdict.verify()?;
        ensure!(verdict.refused.is_empty(), "clients were refused: {:?}", verdict.refused);
        eprintln!("every copy: {}", copies::ledgers_agree(&healed).await?);

        cluster.start_node(&lost).await?;
        let whole = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let kept: Vec<&Path> =
            whole.replicas.iter().filter(|r| r.node == lost).map(|r| r.data_directory.as_path()).collect();
        let data_dir = std::fs::canonicalize(&cluster.node(&lost)?.data_dir)?;
        wait::until(&format!("{lost} runs nothing that does not count"), HEAL_LIMIT, async || {
            let orphans: Vec<_> = process::under(&data_dir)
                .into_iter()
                .filter(|p| {
                    p.directory
                        .as_ref()
                        .is_some_and(|d| d.starts_with(&data_dir) && !kept.contains(&d.as_path()))
                })
                .filter(|p| p.command.contains("postgres"))
                .collect();
            Ok(if orphans.is_empty() { Ok(()) } else { Err(orphans) })
        })
        .await?;
        if size::is_full() { short_absence(cluster).await } else { Ok(()) }
    });
}

/// A secondary that returns before `replace_after` rejoins without a rebuild.
async fn short_absence(cluster: &mut Cluster) -> anyhow::Result<()> {
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let away = before.secondaries().next().map(|r| (r.node.clone(), r.replica.clone()));
    let (away, replica) = away.ok_or_else(|| anyhow::anyhow!("no secondary"))?;
    let ports: Vec<Endpoint> = cluster.others(&away).iter().map(|n| n.app()).collect();
    let ledger = Ledger::begin(LedgerPlan::over(&ports, 6)).await?;
    nemesis::kill_node(cluster, &away)?;
    ledger.progress(200, GAP_LIMIT).await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.start_node(&away).await?;
    let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    ensure!(
        after.replicas.iter().any(|r| r.replica == replica && r.node == away),
        "{replica} of {away} was not given back after 3 s: {:?}",
        nodes(&after.replicas)
    );
    let verdict = ledger.end(&ports[0]).await?;
    eprintln!("{away} away for 3 s: {verdict}");
    verdict.verify()?;
    eprintln!("every copy: {}", copies::ledgers_agree(&after).await?);
    Ok(())
}

#[test]
fn a_node_that_still_answered_when_it_was_suspected_is_replaced() {
    let settings = vec![("replace_after_s", "3".to_owned())];
    with_cluster(ClusterOptions { settings, ..ClusterOptions::default() }, async |cluster| {
        let lost = secondary_of_a_follower(cluster).await?;
        let admin = AdminClient::open(&cluster.others(&lost.node)).await?;
        // The shutdown waits for the checkpointer, as that of a large database does.
        let slow = nemesis::stop_checkpointer(&lost)?;
        process::signal(cluster.node(&lost.node)?.pid, Signal::TERM)?;
        wait::until("the ring suspects it", GAP_LIMIT, async || {
            let state = state_of(&admin, &lost.node).await?;
            Ok(if state == "alive" { Err(state) } else { Ok(()) })
        })
        .await?;
        // Time for the ping that follows each neighbour's suspicion.
        tokio::time::sleep(Duration::from_secs(1)).await;
        ensure!(slow.broken().is_empty(), "the shutdown did not wait: {:?}", slow.broken());
        slow.undo()?;
        wait_replaced(cluster, &lost).await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_node_that_sends_only_heartbeats_is_replaced() {
    behind_a_firewall(false);
}

#[test]
#[ignore = "make test-all"]
fn a_node_that_answers_but_cannot_connect_is_replaced() {
    behind_a_firewall(true);
}

fn behind_a_firewall(only_outgoing: bool) {
    with_cluster(ClusterOptions { links: true, ..ClusterOptions::default() }, async |cluster| {
        let lost = secondary_of_a_follower(cluster).await?;
        let links = cluster.links().context("no links")?;
        let mut ways = links.of(&lost.node);
        ways.retain(|(from, _)| !only_outgoing || *from == lost.node);
        links.reject_connections(&ways, true)?;
        wait_replaced(cluster, &lost).await?;
        let admin = AdminClient::open(&cluster.others(&lost.node)).await?;
        wait::until("its heartbeats still arrive", GAP_LIMIT, async || {
            let state = state_of(&admin, &lost.node).await?;
            Ok(if state == "alive" { Ok(()) } else { Err(state) })
        })
        .await?;
        links.reject_connections(&ways, false)?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.map(drop)
    });
}

/// A secondary whose node does not lead the map: a new leader would ping every node anyway.
async fn secondary_of_a_follower(cluster: &Cluster) -> anyhow::Result<ReplicaRow> {
    let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let leader = wait::until("the map has a leader", GAP_LIMIT, async || {
        let nodes = cluster.admin().await?.nodes().await?;
        Ok(nodes.iter().find(|row| row.raft == "leader").cloned().ok_or(nodes))
    })
    .await?;
    view.secondaries().find(|replica| replica.node != leader.node).cloned().context("no secondary")
}

async fn state_of(admin: &AdminClient, node: &str) -> anyhow::Result<String> {
    Ok(admin.nodes().await?.into_iter().find(|row| row.node == node).context("no such node")?.state)
}

async fn wait_replaced(cluster: &Cluster, lost: &ReplicaRow) -> anyhow::Result<()> {
    let admin = AdminClient::open(&cluster.others(&lost.node)).await?;
    wait::until(&format!("three copies without {}", lost.node), HEAL_LIMIT, async || {
        let view = admin.database(DEMO_DATABASE).await?;
        let is_replaced = view.is_healthy_with(3) && view.replicas.iter().all(|r| r.node != lost.node);
        Ok(if is_replaced { Ok(()) } else { Err(view) })
    })
    .await
}

fn nodes(replicas: &[ReplicaRow]) -> Vec<String> {
    replicas.iter().map(|r| format!("{} on {} ({})", r.replica, r.node, r.role)).collect()
}
