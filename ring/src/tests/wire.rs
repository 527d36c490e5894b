//! Tests against a scripted peer, including replayed and forged datagrams.

use super::bed::{KEY, Node, config, socket, wait};
use crate::RingEvent;
use crate::packet::{Body, Codec, Envelope, LeaseAnswer, MAX_DATAGRAM};
use crate::suspicion::{NodeStatus, SuspicionReport};
use quorate_model::{DatabaseId, Epoch, LeaseTargets, NodeId, ReplicaId};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

const ME: NodeId = NodeId(2);
const RING: NodeId = NodeId(1);

/// Node 2, played by the test. Node 3 exists in the configuration only.
struct Peer {
    socket: UdpSocket,
    codec: Codec,
    ring: SocketAddr,
    incarnation: u64,
    sequence: u64,
}

impl Peer {
    async fn start() -> (Peer, Node) {
        let (ring, peer) = (socket(), socket());
        peer.set_nonblocking(false).unwrap();
        peer.set_read_timeout(Some(Duration::from_millis(5))).unwrap();
        let address = ring.local_addr().unwrap();
        let nowhere = socket().local_addr().unwrap();
        let peers = [(RING, address), (ME, peer.local_addr().unwrap()), (NodeId(3), nowhere)].into();
        let node = Node::start(Some(ring), config(1, &peers)).await;
        let codec = Codec::new(&KEY);
        (Peer { socket: peer, codec, ring: address, incarnation: 5, sequence: 0 }, node)
    }

    fn seal(&mut self, body: &Body) -> Vec<u8> {
        self.sequence += 1;
        let envelope =
            Envelope { from: ME, to: RING, incarnation: self.incarnation, sequence: self.sequence };
        self.codec.seal(&envelope, body).unwrap()
    }

    fn send_raw(&self, bytes: &[u8]) {
        self.socket.send_to(bytes, self.ring).unwrap();
    }

    fn send(&mut self, body: &Body) -> Vec<u8> {
        let bytes = self.seal(body);
        self.send_raw(&bytes);
        bytes
    }

    /// Plays `turn` with each body that comes in, and without one in between, until it returns something. Every exchange
    /// has to be repeatable like this: a ring that was held up discards the datagrams that wait for it.
    fn until<T>(&mut self, what: &str, mut turn: impl FnMut(&mut Peer, Option<Body>) -> Option<T>) -> T {
        let end = Instant::now() + super::bed::PATIENCE;
        let mut buffer = [0; MAX_DATAGRAM];
        loop {
            assert!(Instant::now() < end, "waited in vain for {what}");
            let body = self.socket.recv_from(&mut buffer).ok().map(|(len, _)| {
                let (envelope, body) = self.codec.open(&buffer[..len]).unwrap();
                assert_eq!((envelope.from, envelope.to), (RING, ME));
                body
            });
            if let Some(found) = turn(self, body) {
                return found;
            }
        }
    }

    /// Answers the ring's challenge.
    fn introduce(&mut self, node: &Node) {
        self.until("the introduction", |peer, body| {
            match body {
                Some(Body::Challenge { nonce }) => peer.send(&Body::Answer { nonce }),
                _ => peer.send(&Body::Heartbeat { reply: false }),
            };
            heard(node)
        });
    }

    /// Returns when the ring has handled all that was sent before, with the last datagram that it took.
    fn settle(&mut self) -> Vec<u8> {
        let nonce = self.sequence;
        let challenge = self.send(&Body::Challenge { nonce });
        self.until("the answer", |peer, body| {
            if body.is_none() {
                peer.send_raw(&challenge);
            }
            (body == Some(Body::Answer { nonce })).then_some(())
        });
        challenge
    }
}

fn heard(node: &Node) -> Option<u64> {
    node.ring.view()[1].last_heartbeat_ms
}

/// Sends repeatedly and asserts that nothing counts as a heartbeat.
async fn counts_for_nothing(node: &Node, send: impl Fn()) {
    let (before, begun) = (heard(node), Instant::now());
    for _ in 0..40 {
        send();
        tokio::time::sleep(Duration::from_millis(5)).await;
        // The silence must grow with the clock, less the rounding to milliseconds.
        let least = before.map(|ms| (ms + begun.elapsed().as_millis() as u64).saturating_sub(2));
        let now = heard(node);
        assert!(now >= least, "it was heard: {least:?} {now:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_counts_only_after_answering_the_challenge() {
    let (mut peer, node) = Peer::start().await;
    let recorded = peer.seal(&Body::Heartbeat { reply: false });
    counts_for_nothing(&node, || peer.send_raw(&recorded)).await;
    assert_eq!(heard(&node), None);
    peer.introduce(&node);
    assert!(heard(&node).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recordings_forgeries_and_fragments_count_for_nothing() {
    let (mut peer, node) = Peer::start().await;
    peer.introduce(&node);
    let genuine = peer.settle();
    // The view is published at intervals.
    let settled = quorate_clock::boot_now();
    wait("the view", || node.ring.published_at() > settled).await;
    counts_for_nothing(&node, || peer.send_raw(&genuine)).await;

    let mut forged = peer.seal(&Body::Heartbeat { reply: false });
    let last = forged.len() - 1;
    forged[last] ^= 1;
    counts_for_nothing(&node, || peer.send_raw(&forged)).await;
    counts_for_nothing(&node, || peer.send_raw(&forged[..last])).await;

    let envelope = Envelope { from: ME, to: NodeId(3), incarnation: 5, sequence: 900 };
    let for_another = peer.codec.seal(&envelope, &Body::Heartbeat { reply: false }).unwrap();
    counts_for_nothing(&node, || peer.send_raw(&for_another)).await;

    wait("the suspicion", || node.suspicions().contains(&(2, 1))).await;
    peer.until("the return", |peer, _| {
        peer.send(&Body::Heartbeat { reply: false });
        (!node.ring.is_suspect(ME)).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heartbeat_is_answered_and_a_report_becomes_an_event() {
    let (mut peer, node) = Peer::start().await;
    peer.introduce(&node);
    peer.until("a heartbeat", |_, body| (body == Some(Body::Heartbeat { reply: true })).then_some(()));
    let status = NodeStatus::Suspect { silent_ms: 321 };
    let verdict = SuspicionReport { subject: NodeId(3), reporter: ME, incarnation: 5, number: 1, status };
    let event = RingEvent::Suspect { node: NodeId(3), reporter: ME, silent_ms: 321 };
    let mut number = 0;
    peer.until("the verdict", |peer, _| {
        number += 1;
        peer.send(&Body::Verdict(SuspicionReport { reporter: NodeId(3), subject: ME, number, ..verdict }));
        peer.send(&Body::Verdict(SuspicionReport { number, ..verdict }));
        node.events.lock().contains(&event).then_some(())
    });
    assert!(!node.suspicions().contains(&(2, 3)), "a word in another's name is none");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_counts_once_and_only_for_its_request() {
    let (mut peer, node) = Peer::start().await;
    peer.introduce(&node);
    let want = LeaseTargets {
        database: DatabaseId(9),
        epoch: Epoch::new(0, 1, 0),
        voters: [(ReplicaId(1), ME)].into(),
    };
    *node.agent.wants.lock() = vec![want];
    let request = |body| match body {
        Some(Body::LeaseRequest(request)) => Some(request),
        _ => None,
    };
    let first = peer.until("a request", |_, body| request(body));
    assert_eq!((first.lease_us, first.entries[0].database), (400_000, DatabaseId(9)));
    let granted = |nonce| Body::LeaseAnswer(LeaseAnswer { nonce, granted: vec![1] });
    let ends = || node.agent.granted.lock().iter().map(|grant| grant.until).collect::<Vec<_>>();
    peer.send(&granted(first.nonce.wrapping_add(1_000_000)));
    peer.settle();
    assert!(ends().is_empty());

    // An answer may come too late to count, so requests are answered until two have counted.
    peer.until("two grants", |peer, body| {
        let nonce = request(body)?.nonce;
        assert_ne!(nonce, first.nonce);
        let bytes = peer.send(&granted(nonce));
        // The same again: as a replay, and in a fresh datagram.
        peer.send_raw(&bytes);
        peer.send(&granted(nonce));
        (ends().len() >= 2).then_some(())
    });
    peer.settle();
    assert!(ends().is_sorted_by(|a, b| a < b), "a request was granted twice: {:?}", ends());
}
