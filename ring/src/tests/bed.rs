//! Test fixtures: in-process rings and a scripted replica agent.

use crate::lease::LeaseAgent;
use crate::{Ring, RingConfig};
use crate::{RingEvent, udp};
use parking_lot::Mutex;
use quorate_clock::BootTime;
use quorate_model::{DatabaseId, Epoch, LeaseTargets, NodeId, ReplicaId};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// A generous limit for expected events.
pub const PATIENCE: Duration = Duration::from_secs(20);
pub const KEY: [u8; 32] = [42; 32];

#[derive(Default)]
pub struct Agent {
    pub wants: Mutex<Vec<LeaseTargets>>,
    /// How often the ring has read `wants`.
    pub rounds: AtomicUsize,
    pub unwilling: AtomicBool,
    /// Treats the other nodes as release 0.1.
    pub asks_nodes: AtomicBool,
    pub granted: Mutex<Vec<Grant>>,
    pub promised: Mutex<Vec<Grant>>,
    pub gaps: Mutex<Vec<Duration>>,
    /// Blocks the ring's thread once, to cause a scheduling gap.
    pub stall: Mutex<Option<Duration>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub database: DatabaseId,
    pub epoch: Epoch,
    /// The granting replica; `None` if the request named only the node.
    pub replica: Option<ReplicaId>,
    pub until: BootTime,
}

impl LeaseAgent for Agent {
    fn wants(&self) -> Vec<LeaseTargets> {
        if let Some(stall) = self.stall.lock().take() {
            std::thread::sleep(stall);
        }
        let wants = self.wants.lock().clone();
        self.rounds.fetch_add(1, Ordering::SeqCst);
        wants
    }

    fn knows_replicas(&self, _: NodeId) -> bool {
        !self.asks_nodes.load(Ordering::SeqCst)
    }

    fn granted(&self, database: DatabaseId, epoch: Epoch, by: ReplicaId, until: BootTime) {
        self.granted.lock().push(Grant { database, epoch, replica: Some(by), until });
    }

    fn grant(&self, database: DatabaseId, replica: Option<ReplicaId>, epoch: Epoch, until: BootTime) -> bool {
        if self.unwilling.load(Ordering::SeqCst) {
            return false;
        }
        self.promised.lock().push(Grant { database, epoch, replica, until });
        true
    }

    fn scheduling_gap(&self, gap: Duration) {
        self.gaps.lock().push(gap);
    }
}

pub type Events = Arc<Mutex<Vec<RingEvent>>>;

/// A running ring.
pub struct Node {
    pub ring: Ring,
    pub agent: Arc<Agent>,
    pub events: Events,
    stop: CancellationToken,
    ended: tokio::task::JoinHandle<()>,
}

impl Node {
    pub async fn start(socket: Option<UdpSocket>, config: RingConfig) -> Node {
        let (agent, stop) = (Arc::new(Agent::default()), CancellationToken::new());
        let leases: Arc<dyn LeaseAgent> = agent.clone();
        let (ring, mut incoming) = match socket {
            Some(socket) => Ring::start_on(socket, config, leases, stop.clone()).await,
            None => Ring::start(config, leases, stop.clone()).await,
        }
        .unwrap();
        let events = Events::default();
        let list = Arc::clone(&events);
        let ended = tokio::spawn(async move {
            while let Some(event) = incoming.recv().await {
                list.lock().push(event);
            }
        });
        Node { ring, agent, events, stop, ended }
    }

    /// Ends the ring; its port is free afterwards.
    pub async fn stop(self) {
        self.stop.cancel();
        self.ended.await.unwrap();
    }

    pub fn suspicions(&self) -> Vec<(u64, u64)> {
        let told = |event: &RingEvent| match event {
            RingEvent::Suspect { node, reporter, .. } => Some((node.0, reporter.0)),
            RingEvent::Alive { .. } => None,
        };
        self.events.lock().iter().filter_map(told).collect()
    }

    /// The number of scheduling gaps, each of which discards the queued datagrams.
    pub fn gaps(&self) -> usize {
        self.agent.gaps.lock().len()
    }

    pub fn state(&self, node: u64) -> &'static str {
        self.ring.view().iter().find(|member| member.node.0 == node).unwrap().state
    }
}

pub struct Bed {
    pub nodes: BTreeMap<u64, Node>,
    pub peers: BTreeMap<NodeId, SocketAddr>,
}

impl Bed {
    /// Starts nodes 1 to `size`, and waits until each knows all.
    pub async fn start(size: u64) -> Bed {
        let sockets: Vec<(u64, UdpSocket)> = (1..=size).map(|id| (id, socket())).collect();
        let peers = sockets.iter().map(|(id, socket)| (NodeId(*id), socket.local_addr().unwrap())).collect();
        let mut bed = Bed { nodes: BTreeMap::new(), peers };
        for (id, socket) in sockets {
            let node = Node::start(Some(socket), config(id, &bed.peers)).await;
            bed.nodes.insert(id, node);
        }
        bed.wait("everybody to know everybody", |bed| {
            bed.nodes.values().all(|node| bed.nodes.keys().all(|other| node.state(*other) == "alive"))
        })
        .await;
        bed
    }

    pub async fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).unwrap().stop().await;
    }

    pub async fn restart(&mut self, id: u64) {
        let _ports = PORTS.lock().await;
        let node = Node::start(None, config(id, &self.peers)).await;
        self.nodes.insert(id, node);
    }

    /// Asserts that only `suspect` was reported, apart from nodes that had a scheduling gap.
    pub async fn assert_only(&self, suspect: u64) {
        for (subject, reporter) in self.nodes.values().flat_map(Node::suspicions).filter(|s| s.0 != suspect) {
            wait(&format!("a reason why {reporter} accused {subject}"), || self.nodes[&subject].gaps() > 0)
                .await;
        }
    }

    pub async fn wait(&self, what: &str, is_so: impl Fn(&Bed) -> bool) {
        wait(what, || is_so(self)).await;
    }
}

/// On a loopback address of its own, so that no other test takes the port of a node that is down.
pub fn socket() -> UdpSocket {
    static SOCKETS: AtomicU8 = AtomicU8::new(2);
    let [.., high, low] = std::process::id().to_be_bytes();
    udp::bind((Ipv4Addr::new(127, high, low, SOCKETS.fetch_add(1, Ordering::Relaxed)), 0).into()).unwrap()
}

/// Held while a port is bound again and while a child is spawned: until its exec the child has every socket of this process.
pub static PORTS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub fn config(node: u64, peers: &BTreeMap<NodeId, SocketAddr>) -> RingConfig {
    RingConfig {
        node: NodeId(node),
        listen: peers[&NodeId(node)],
        peers: peers.clone(),
        key: KEY,
        heartbeat: Duration::from_millis(50),
        suspect_after: Duration::from_millis(300),
        lease: Duration::from_millis(400),
        lease_renew: Duration::from_millis(75),
    }
}

pub async fn wait(what: &str, is_so: impl Fn() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < end, "waited {PATIENCE:?} for {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
