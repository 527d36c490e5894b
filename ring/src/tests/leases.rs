//! Leases between real rings.

use super::bed::{Bed, Grant, Node, config, socket};
use quorate_clock::boot_now;
use quorate_model::{DatabaseId, Epoch, LeaseTargets, NodeId, ReplicaId};
use std::sync::atomic::Ordering;
use std::time::Duration;

const EPOCH: Epoch = Epoch::new(0, 3, 1);

fn want(database: u64, voters: &[u64]) -> LeaseTargets {
    let voters = voters.iter().map(|&node| (replica_on(node), NodeId(node))).collect();
    LeaseTargets { database: DatabaseId(database), epoch: EPOCH, voters }
}

fn replica_on(node: u64) -> ReplicaId {
    ReplicaId(10 + node)
}

/// The latest grant of the replica on `by` to `node`.
fn latest(node: &Node, database: u64, by: u64) -> Option<Grant> {
    let granted = node.agent.granted.lock();
    granted.iter().rev().find(|g| g.database.0 == database && g.replica == Some(replica_on(by))).copied()
}

fn holds(node: &Node, database: u64, by: u64) -> bool {
    latest(node, database, by).is_some_and(|grant| grant.until > boot_now())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_are_granted_refused_and_expire() {
    let mut bed = Bed::start(3).await;
    bed.nodes[&3].agent.unwilling.store(true, Ordering::SeqCst);
    *bed.nodes[&1].agent.wants.lock() = (1..=300).map(|database| want(database, &[1, 2, 3])).collect();
    bed.wait("all leases", |bed| (1..=300).all(|database| holds(&bed.nodes[&1], database, 2))).await;
    assert!(latest(&bed.nodes[&1], 1, 3).is_none(), "3 refuses");
    assert!(latest(&bed.nodes[&1], 1, 1).is_none(), "nobody grants to itself");

    // Every lease ends here before the promise ends there.
    let granted = bed.nodes[&1].agent.granted.lock().clone();
    // Read second: renewals go on, and each promise precedes its grant.
    let promised = bed.nodes[&2].agent.promised.lock().clone();
    for grant in &granted {
        assert_eq!(grant.epoch, EPOCH);
        assert!(
            promised
                .iter()
                .any(|p| p.database == grant.database && p.replica == grant.replica && p.until > grant.until),
            "{grant:?} without a promise"
        );
    }

    bed.nodes[&3].agent.unwilling.store(false, Ordering::SeqCst);
    bed.wait("the other's leases", |bed| (1..=300).all(|database| holds(&bed.nodes[&1], database, 3))).await;

    bed.stop(2).await;
    let last = latest(&bed.nodes[&1], 7, 2).unwrap();
    bed.wait("its leases to end", |bed| !holds(&bed.nodes[&1], 7, 2)).await;
    assert!(latest(&bed.nodes[&1], 7, 2).unwrap().until >= last.until);
    bed.wait("those of 3 to go on", |bed| holds(&bed.nodes[&1], 7, 3)).await;
}

/// As in a cluster that is upgraded node by node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_release_0_1_is_asked_without_a_replica() {
    let bed = Bed::start(2).await;
    let (asks, grants) = (&bed.nodes[&1].agent, &bed.nodes[&2].agent);
    asks.asks_nodes.store(true, Ordering::SeqCst);
    *asks.wants.lock() = vec![want(1, &[2])];
    bed.wait("the lease", |bed| holds(&bed.nodes[&1], 1, 2)).await;
    assert!(grants.promised.lock().iter().all(|promise| promise.replica.is_none()));
}

/// With a renewal every ten minutes, only `renew_now` can bring a lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renew_now_asks_at_once() {
    let sockets = [socket(), socket()];
    let peers = (1..).map(NodeId).zip(sockets.iter().map(|s| s.local_addr().unwrap())).collect();
    let mut nodes = Vec::new();
    for (id, socket) in (1..).zip(sockets) {
        let mut config = config(id, &peers);
        config.lease = Duration::from_secs(1_200);
        config.lease_renew = Duration::from_secs(600);
        nodes.push(Node::start(Some(socket), config).await);
    }
    super::bed::wait("a meeting", || nodes[0].state(2) == "alive" && nodes[1].state(1) == "alive").await;
    super::bed::wait("the first round", || nodes[0].agent.rounds.load(Ordering::SeqCst) > 0).await;
    *nodes[0].agent.wants.lock() = vec![want(1, &[2])];
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(latest(&nodes[0], 1, 2).is_none());
    // A ring that was held up discards the request or its answer.
    super::bed::wait("the lease", || {
        nodes[0].ring.renew_now();
        holds(&nodes[0], 1, 2)
    })
    .await;
}
