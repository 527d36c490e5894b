//! Detection of nodes that fail and return.

use super::bed::{Bed, Node, config, socket};
use crate::{Ring, RingEvent};
use quorate_model::NodeId;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_reported_by_both_neighbours_to_everybody_and_returns() {
    let mut bed = Bed::start(5).await;
    bed.stop(3).await;
    bed.wait("both reports everywhere", |bed| {
        bed.nodes.values().all(|node| {
            let told = node.suspicions();
            told.contains(&(3, 2)) && told.contains(&(3, 4))
        })
    })
    .await;
    bed.wait("the suspicion", |bed| bed.nodes.values().all(|node| node.ring.is_suspect(NodeId(3)))).await;
    bed.wait("the gap to be closed", |bed| {
        let view = bed.nodes[&1].ring.view();
        // A suspect is shown as down after some seconds.
        matches!((view[2].position, view[2].node, view[2].state), (3, NodeId(3), "suspect" | "down"))
            && matches!(view[2].reported_by, Some(NodeId(2 | 4)))
            && (view[1].predecessor, view[1].successor) == (NodeId(1), NodeId(4))
    })
    .await;

    bed.restart(3).await;
    bed.wait("everybody to see it again", |bed| {
        bed.nodes.values().all(|node| !node.ring.is_suspect(NodeId(3)) && node.state(3) == "alive")
    })
    .await;
    // Events arrive later than the view changes.
    bed.wait("everybody to be told", |bed| {
        let told = |node: &Node| {
            let events = node.events.lock();
            let of_three = |event: &&RingEvent| {
                matches!(event, RingEvent::Alive { node } | RingEvent::Suspect { node, .. } if node.0 == 3)
            };
            events.iter().rfind(of_three) == Some(&RingEvent::Alive { node: NodeId(3) })
        };
        bed.nodes.iter().filter(|(id, _)| **id != 3).all(|(_, node)| told(node))
    })
    .await;
    bed.assert_only(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rings_of_two_and_three_notice_too() {
    for size in [2, 3] {
        let mut bed = Bed::start(size).await;
        let changes = bed.nodes[&1].ring.suspect_changes();
        bed.stop(2).await;
        bed.wait("the signal", |_| changes.has_changed().unwrap()).await;
        bed.wait("the report", |bed| bed.nodes.values().all(|node| node.ring.is_suspect(NodeId(2)))).await;
        bed.restart(2).await;
        bed.wait("the return", |bed| bed.nodes.values().all(|node| node.state(2) == "alive")).await;
        bed.assert_only(2).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_never_started_is_down() {
    let sockets = [socket(), socket(), socket()];
    let peers = (1..).map(NodeId).zip(sockets.iter().map(|s| s.local_addr().unwrap())).collect();
    let [first, second, never] = sockets;
    drop(never);
    let mut bed = Bed { nodes: Default::default(), peers };
    for (id, socket) in [(1, first), (2, second)] {
        bed.nodes.insert(id, Node::start(Some(socket), config(id, &bed.peers)).await);
    }
    bed.wait("the reports", |bed| bed.nodes.values().all(|node| node.ring.is_suspect(NodeId(3)))).await;
    let row = bed.nodes[&1].ring.view()[2].clone();
    assert_eq!((row.state, row.last_heartbeat_ms), ("down", None));
    bed.assert_only(3).await;
    bed.restart(3).await;
    bed.wait("its arrival", |bed| bed.nodes.values().all(|node| node.state(3) == "alive")).await;
}

/// A thread that was held up accuses nobody when it runs again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_ring_blames_nobody() {
    let bed = Bed::start(3).await;
    *bed.nodes[&2].agent.stall.lock() = Some(Duration::from_secs(2));
    bed.wait("the others to miss it", |bed| bed.nodes[&1].suspicions().contains(&(2, 1))).await;
    bed.wait("its own notice", |bed| bed.nodes[&2].agent.gaps.lock().iter().any(|gap| gap.as_secs() >= 1))
        .await;
    bed.wait("its return", |bed| bed.nodes.values().all(|node| !node.ring.is_suspect(NodeId(2)))).await;
    bed.assert_only(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_probing_node_reports_a_dead_non_neighbour() {
    let mut bed = Bed::start(4).await;
    // A node that is known only by gossip cannot be probed.
    bed.wait("a datagram from 3", |bed| bed.nodes[&1].ring.view()[2].last_heartbeat_ms.is_some()).await;
    bed.nodes[&1].ring.probe(NodeId(3));
    bed.stop(3).await;
    // Not a neighbour of 1, but 1 lost its connection to it.
    bed.nodes[&1].ring.probe(NodeId(3));
    bed.wait("its report", |bed| bed.nodes.values().all(|n| n.suspicions().contains(&(3, 1)))).await;
    bed.assert_only(3).await;
}

#[tokio::test]
async fn invalid_configurations_are_rejected() {
    let taken = socket();
    let peers = [(NodeId(1), taken.local_addr().unwrap())].into();
    let good = config(1, &peers);
    let start = async |config| {
        let agent = std::sync::Arc::new(super::bed::Agent::default());
        Ring::start(config, agent, Default::default()).await.map(|_| ()).map_err(|error| error.kind())
    };
    assert_eq!(start(good.clone()).await, Err(std::io::ErrorKind::AddrInUse));
    let bad = [
        crate::RingConfig { node: NodeId(2), ..good.clone() },
        crate::RingConfig { heartbeat: Duration::ZERO, ..good.clone() },
        crate::RingConfig { suspect_after: good.heartbeat, ..good.clone() },
        crate::RingConfig { lease: good.lease_renew, ..good.clone() },
    ];
    for config in bad {
        assert_eq!(start(config).await, Err(std::io::ErrorKind::InvalidInput));
    }
    drop(taken);
    let _ports = super::bed::PORTS.lock().await;
    assert_eq!(start(good).await, Ok(()), "a ring of one is a ring");
}
