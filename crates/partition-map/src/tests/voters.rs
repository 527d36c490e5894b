//! Lost machines, and nodes that return with outdated state.

use super::cluster::{Cluster, LONG, server, until};
use quorate_model::{NodeId, NodeRecord};
use std::path::Path;
use std::time::Duration;

fn record(node: NodeId) -> NodeRecord {
    NodeRecord {
        id: node,
        name: node.to_string(),
        fault_domain: node.to_string(),
        version: "0.2.0".to_owned(),
        ..NodeRecord::default()
    }
}

/// A cluster whose nodes have registered, as daemons do.
pub(super) async fn registered(count: u64, replace_after: Duration) -> Cluster {
    register(Cluster::prepare(count).await, count, replace_after).await
}

/// Three registered nodes on disks in memory, led by the first.
pub(super) async fn three_led_by_the_first() -> Cluster {
    register(Cluster::prepare(3).await.in_memory().led_by(NodeId(1)), 3, LONG * 10).await
}

async fn register(mut cluster: Cluster, count: u64, replace_after: Duration) -> Cluster {
    cluster.replace_after = replace_after;
    let cluster = Cluster::started(cluster, count).await;
    for node in (1..=count).map(NodeId) {
        let command = quorate_model::Command::RegisterNode(record(node));
        cluster.map(node).propose(command).await.unwrap();
    }
    let knows_all = |node| cluster.map(NodeId(node)).watch().borrow().nodes.len() as u64 == count;
    until("all nodes know each other", || (1..=count).all(knows_all)).await;
    cluster
}

pub(super) fn votes(cluster: &Cluster, by: NodeId, node: NodeId) -> bool {
    ["leader", "follower"].contains(&cluster.map(by).role_of(node))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_is_gone_gives_its_vote_to_another_node() {
    let mut cluster = registered(4, Duration::from_secs(4)).await;
    let (four, one, two, three) = (NodeId(4), NodeId(1), NodeId(2), NodeId(3));
    assert!(!votes(&cluster, four, four));
    cluster.halt(one).await;
    until("the fourth node votes", || votes(&cluster, four, four) && !votes(&cluster, four, one)).await;
    // Without the replacement, this second loss would stop the map.
    cluster.halt(two).await;
    cluster.map(three).propose(server("after")).await.unwrap();
    // A returning node catches up and can vote again.
    cluster.restart(one).await;
    cluster.sees(one, "after").await;
    until("the first node votes again", || votes(&cluster, three, one)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_emptied_voter_does_not_vote_until_it_has_rejoined() {
    let mut cluster = registered(3, LONG * 10).await;
    let leader = cluster.leader().await;
    let others: Vec<NodeId> = (1..=3).map(NodeId).filter(|n| *n != leader).collect();
    let (emptied, behind) = (others[0], others[1]);
    cluster.halt(behind).await;
    // On the disks of the leader and of the one that is emptied, and nowhere else.
    cluster.map(leader).propose(server("acknowledged")).await.unwrap();
    cluster.halt(emptied).await;
    std::fs::remove_dir_all(cluster.map_dir(emptied)).unwrap();
    cluster.halt(leader).await;
    cluster.restart(emptied).await;
    cluster.restart(behind).await;
    // The two are a majority of the voters, and together they have lost what was acknowledged.
    until("both wait", || [emptied, behind].iter().all(|node| cluster.map(*node).fault().borrow().is_some()))
        .await;
    assert!(cluster.map(behind).leadership().borrow().leader.is_none());
    cluster.restart(leader).await;
    cluster.sees(behind, "acknowledged").await;
    cluster.sees(emptied, "acknowledged").await;
    until("the emptied node votes again", || votes(&cluster, behind, emptied)).await;
    until("it says that all is well", || cluster.map(emptied).fault().borrow().is_none()).await;
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_that_was_put_back_is_not_used() {
    let mut cluster = registered(3, LONG * 10).await;
    let leader = cluster.leader().await;
    let node = (1..=3).map(NodeId).find(|n| *n != leader).unwrap();
    let backup = cluster.path().join("backup");
    cluster.halt(node).await;
    copy(&cluster.map_dir(node), &backup);
    cluster.restart(node).await;
    cluster.map(node).propose(server("later")).await.unwrap();
    cluster.sees(node, "later").await;
    cluster.halt(node).await;
    std::fs::remove_dir_all(cluster.map_dir(node)).unwrap();
    copy(&backup, &cluster.map_dir(node));
    cluster.restart(node).await;
    until("it is noticed", || cluster.links().leaving.contains(&node)).await;
    // The node rejoins.
    cluster.sees(node, "later").await;
    until("it votes again", || votes(&cluster, leader, node)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_were_emptied_together_do_not_mix_with_those_that_remember() {
    let mut cluster = registered(5, LONG * 10).await;
    cluster.map(NodeId(4)).propose(server("old")).await.unwrap();
    for node in (1..=5).map(NodeId) {
        cluster.sees(node, "old").await;
    }
    until("each has stored the cluster's id", || cluster.links().joined.len() == 5).await;
    for node in (1..=5).map(NodeId) {
        cluster.halt(node).await;
    }
    for node in (1..=3).map(NodeId) {
        std::fs::remove_dir_all(cluster.map_dir(node)).unwrap();
        cluster.restart(node).await;
    }
    // They cannot detect the loss, and create a new map.
    cluster.leader().await;
    cluster.map(NodeId(1)).propose(server("new")).await.unwrap();
    for node in (1..=3).map(NodeId) {
        cluster.map(node).propose(quorate_model::Command::RegisterNode(record(node))).await.unwrap();
    }
    for node in (4..=5).map(NodeId) {
        cluster.restart(node).await;
    }
    for node in (4..=5).map(NodeId) {
        until("it says what is wrong", || cluster.map(node).fault().borrow().is_some()).await;
        let map = cluster.map(node).watch().borrow().clone();
        assert!(map.server_named("new").is_none(), "{node} follows the new map");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_long_away_counts_by_the_present_voters() {
    let (leader, away) = (NodeId(1), NodeId(7));
    let mut cluster = Cluster::prepare(7).await.in_memory().led_by(leader);
    cluster.voters = 5;
    let mut cluster = register(cluster, 7, Duration::from_secs(4)).await;
    cluster.halt(away).await;
    cluster.halt(NodeId(5)).await;
    until("node 6 replaces node 5", || !votes(&cluster, leader, NodeId(5))).await;
    // Three current voters remain, but only two of those that node 7 knows.
    cluster.halt(NodeId(4)).await;
    cluster.halt(NodeId(3)).await;
    cluster.map(leader).propose(server("later")).await.unwrap();
    cluster.restart(away).await;
    cluster.sees(away, "later").await;
}
