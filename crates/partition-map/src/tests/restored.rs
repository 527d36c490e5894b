//! Volumes that are restored from a snapshot taken since their node last started.

use super::cluster::{Cluster, server, until};
use super::voters::{three_led_by_the_first, votes};
use quorate_model::NodeId;

const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);

/// `node` is down, and its disk lacks an entry that only the leader and one follower had. The third node is down too.
async fn rolled_back(node: NodeId) -> Cluster {
    let mut cluster = three_led_by_the_first().await;
    let snapshot = cluster.disk(node).snapshot();
    cluster.halt(THIRD).await;
    cluster.map(LEADER).propose(server("acknowledged")).await.unwrap();
    cluster.halt(node).await;
    cluster.replace_disk(node, snapshot);
    cluster
}

async fn asks_to_leave(cluster: &Cluster, node: NodeId) {
    until("the rollback is detected", || cluster.links().leaving.contains(&node)).await;
}

async fn rejoins(cluster: &Cluster, node: NodeId) {
    cluster.sees(node, "acknowledged").await;
    cluster.sees(THIRD, "acknowledged").await;
    until("it votes again", || votes(cluster, THIRD, node)).await;
    until("its fault is cleared", || cluster.map(node).fault().borrow().is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_follower_stays_out_even_after_the_leader_that_knew_is_gone() {
    let mut cluster = rolled_back(FOLLOWER).await;
    cluster.restart(FOLLOWER).await;
    asks_to_leave(&cluster, FOLLOWER).await;
    assert_eq!(cluster.map(FOLLOWER).role_of(FOLLOWER), "unknown", "Raft ran on the restored log");
    cluster.halt(FOLLOWER).await;
    cluster.halt(LEADER).await;
    cluster.links().leaving.clear();
    // These two are a majority, and neither has the entry.
    cluster.restart(THIRD).await;
    cluster.restart(FOLLOWER).await;
    asks_to_leave(&cluster, FOLLOWER).await;
    cluster.restart(LEADER).await;
    rejoins(&cluster, FOLLOWER).await;
}

/// A node that resumed its leadership from the stored vote would write other entries under ids that are in use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_leader_does_not_resume_its_term() {
    let mut cluster = rolled_back(LEADER).await;
    cluster.restart(LEADER).await;
    asks_to_leave(&cluster, LEADER).await;
    cluster.links().candidate = None;
    cluster.restart(THIRD).await;
    rejoins(&cluster, LEADER).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_not_asked_detects_the_rollback_when_it_replicates() {
    let mut cluster = rolled_back(FOLLOWER).await;
    let mut fault = cluster.map(LEADER).fault();
    fault.mark_unchanged();
    cluster.links().cut = [(FOLLOWER, LEADER), (LEADER, FOLLOWER), (LEADER, THIRD)].into();
    cluster.restart(THIRD).await;
    cluster.restart(FOLLOWER).await;
    until("Raft runs on the restored log", || votes(&cluster, FOLLOWER, FOLLOWER)).await;
    // The follower still cannot query the leader, and the third node knows nothing of the lost entry.
    cluster.links().cut = [(FOLLOWER, LEADER), (LEADER, THIRD)].into();
    asks_to_leave(&cluster, FOLLOWER).await;
    cluster.links().cut.clear();
    rejoins(&cluster, FOLLOWER).await;
    assert!(!fault.has_changed().unwrap(), "the leader's Raft stopped");
}
