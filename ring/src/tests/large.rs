//! Large rings in virtual time. The checks of traffic and of racks also run against the protocol of release
//! 0.5, where they must fail.

use super::bed::{Bed, Node, config, socket};
use crate::sim::{RingRecord, VirtualRing, detection_ms};
use quorate_model::NodeId;
use std::collections::BTreeSet;

const LEADER: NodeId = NodeId(1);
const NOBODY: BTreeSet<NodeId> = BTreeSet::new();
/// One window of silence, and the way to the leader.
const ONE_ROUND_MS: u64 = 350;
/// The first byte of [`crate::packet::Body::Reports`], and the first that release 0.5 does not know.
const REPORTS: u8 = 8;

fn ids(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

/// Runs until all agree on the lost nodes, of which the leader must have been told, and of no others.
fn found(ring: &mut VirtualRing, lost: &BTreeSet<NodeId>) -> RingRecord {
    assert!(ring.agree_on(lost).is_some());
    let record = ring.take_record();
    assert!(record.told.keys().eq(lost), "{:?}", record.told);
    record
}

fn slowest(record: &RingRecord) -> u64 {
    *record.told.values().max().unwrap()
}

fn assert_whole_again(ring: &mut VirtualRing) {
    let took = ring.agree_on(&NOBODY).unwrap();
    assert!(took <= 400, "{took} ms");
    ring.run(2_000);
    let record = ring.take_record();
    assert_eq!((record.told, record.overflowed), ([].into(), 0));
}

#[test]
fn a_rack_of_a_thousand_nodes_is_found_at_once() {
    let rack = ids(501..=540);
    let told = detection_ms(1_000, LEADER, &rack, 1);
    assert!(told.keys().eq(&rack));
    assert!(told.values().all(|ms| (250..=ONE_ROUND_MS).contains(ms)), "{told:?}");
}

#[test]
fn neighbours_are_found_together_only_with_lanes() {
    let took = |all_relay| {
        let mut ring = VirtualRing::start(40, LEADER, all_relay, 2);
        ring.kill(&ids(11..=20));
        slowest(&found(&mut ring, &ids(11..=20)))
    };
    assert!(took(true) <= 2 * ONE_ROUND_MS);
    assert!(took(false) > 4 * ONE_ROUND_MS);
}

#[test]
fn traffic_does_not_grow_with_the_ring() {
    let busiest = |size, all_relay| {
        let mut ring = VirtualRing::start(size, LEADER, all_relay, 3);
        ring.run(500);
        assert!(!all_relay || ring.take_record().top_rate() == 120);
        ring.kill(&ids(7..=10));
        found(&mut ring, &ids(7..=10));
        ring.run(1_500);
        ring.take_record().top_rate()
    };
    for size in [20, 60, 200] {
        let rate = busiest(size, true);
        assert!(rate <= 300, "{rate} a second among {size}");
    }
    assert!(busiest(60, false) > 300);
}

#[test]
fn a_third_is_lost_stays_suspected_and_returns() {
    for (seed, lost) in [(4, ids(31..=60)), (5, ids((3..=90).step_by(3)))] {
        let mut ring = VirtualRing::start(90, LEADER, true, seed);
        ring.kill(&lost);
        assert!(slowest(&found(&mut ring, &lost)) <= 3 * ONE_ROUND_MS);
        // Longer than a suspicion lives without repetition.
        for _ in 0..70 {
            ring.run(90);
            assert_eq!(ring.agree_on(&lost), Some(10));
        }
        ring.take_record();
        ring.restart(&lost);
        assert_whole_again(&mut ring);
    }
}

#[test]
fn nodes_that_were_cut_off_stay_quiet_and_are_not_believed() {
    for lost in [ids([50]), ids(41..=50)] {
        let mut ring = VirtualRing::start(100, LEADER, true, 6);
        ring.cut_off = lost.clone();
        found(&mut ring, &lost);
        ring.run(3_000);
        let rate = ring.take_record().top_rate();
        assert!(rate <= 700, "{rate} a second");
        ring.cut_off.clear();
        assert_whole_again(&mut ring);
    }
}

#[test]
fn lost_datagrams_accuse_nobody_and_hide_no_rack() {
    let mut ring = VirtualRing::start(100, LEADER, true, 7);
    ring.loss = 0.15;
    ring.run(8_000);
    let record = ring.take_record();
    assert!(record.lost > 10_000 && record.kinds.contains(&REPORTS), "single watchers did miss a node");
    assert_eq!(record.told, [].into());
    ring.kill(&ids(41..=50));
    assert!(slowest(&found(&mut ring, &ids(41..=50))) <= 2 * ONE_ROUND_MS);
}

#[test]
fn only_a_long_pause_is_suspected_and_it_accuses_nobody() {
    let mut ring = VirtualRing::start(100, LEADER, true, 8);
    (1..=20).for_each(|id| ring.pause(NodeId(id * 4), 200));
    ring.pause(NodeId(99), 1_000);
    ring.run(1_000);
    assert!(ring.take_record().told.keys().eq(&ids([99])));
    assert_whole_again(&mut ring);
}

#[test]
fn a_ring_relays_only_after_its_upgrade_and_can_go_back() {
    let mut ring = VirtualRing::start(30, LEADER, false, 9);
    ring.kill(&ids([9]));
    assert!(found(&mut ring, &ids([9])).kinds.iter().all(|kind| *kind < REPORTS));
    for (all_relay, victim) in [(true, 20), (false, 25)] {
        // The map reaches the nodes one after the other.
        for id in 1..=30 {
            ring.set_all_relay(NodeId(id), all_relay);
            ring.run(20);
        }
        ring.run(6_000);
        assert_eq!(ring.agree_on(&ids([9])), Some(10));
        assert!(ring.take_record().told.keys().all(|node| node.0 == 9));
        ring.kill(&ids([victim]));
        assert!(ring.agree_on(&ids([9, victim])).unwrap() <= ONE_ROUND_MS);
        assert_eq!(ring.take_record().kinds.contains(&REPORTS), all_relay);
        ring.restart(&ids([victim]));
        assert!(ring.agree_on(&ids([9])).is_some());
        ring.take_record();
    }
}

#[test]
fn a_full_queue_loses_no_suspicion() {
    let mut ring = VirtualRing::start(3, LEADER, true, 10);
    ring.is_leader_busy = true;
    // Each pause makes at least two events.
    for _ in 0..crate::ring::MAX_EVENTS / 2 {
        ring.pause(NodeId(2), 350);
        ring.run(400);
    }
    ring.kill(&ids([3]));
    ring.run(1_000);
    assert_eq!(ring.take_record().told, [].into());
    ring.is_leader_busy = false;
    ring.run(200);
    let told = ring.take_record().told;
    assert!(told[&NodeId(2)] < told[&NodeId(3)], "the suspicion of 3 waited outside the queue");
}

#[test]
fn a_seed_decides_everything() {
    let run = |seed| detection_ms(30, LEADER, &ids(5..=9), seed);
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_ring_works_on_sockets() {
    let sockets: Vec<_> = (1..=16).map(|id| (id, socket())).collect();
    let peers = sockets.iter().map(|(id, socket)| (NodeId(*id), socket.local_addr().unwrap())).collect();
    let mut bed = Bed { nodes: Default::default(), peers };
    for (id, socket) in sockets {
        let node = Node::start(Some(socket), config(id, &bed.peers)).await;
        node.ring.set_all_relay(true);
        bed.nodes.insert(id, node);
    }
    let is_whole = |bed: &Bed| bed.nodes.values().all(|node| (1..=16).all(|id| node.state(id) == "alive"));
    bed.wait("everybody to be alive", is_whole).await;
    for id in 5..=8 {
        bed.stop(id).await;
    }
    bed.wait("everybody to be told", |bed| {
        bed.nodes.values().all(|node| (5..=8).all(|id| node.suspicions().iter().any(|told| told.0 == id)))
    })
    .await;
    for id in 5..=8 {
        bed.restart(id).await;
        bed.nodes[&id].ring.set_all_relay(true);
    }
    bed.wait("their return", is_whole).await;
}
