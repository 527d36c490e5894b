//! One simulated node: the daemon's driver on a virtual clock and a socket in memory. It holds no replicas.

use crate::config::RingConfig;
use crate::driver::Driver;
use crate::event::RingEvent;
use crate::lease::LeaseAgent;
use crate::machine::RingMachine;
use crate::ring::MAX_EVENTS;
use crate::shared::RingShared;
use crate::udp::Datagrams;
use parking_lot::Mutex;
use quorate_clock::BootTime;
use quorate_model::{DatabaseId, Epoch, LeaseTargets, NodeId, ReplicaId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;

pub(super) struct VirtualNode {
    pub driver: Driver<Arc<VirtualSocket>, VirtualMachine>,
    pub socket: Arc<VirtualSocket>,
    pub shared: Arc<RingShared>,
    pub events: mpsc::Receiver<RingEvent>,
}

impl VirtualNode {
    /// With the daemon's default timers.
    pub fn start(node: NodeId, size: u16, clock: Arc<AtomicU64>, seed: u64) -> VirtualNode {
        // Only a label: the port is the node's id.
        let address = |id| SocketAddr::from((Ipv4Addr::UNSPECIFIED, id));
        let config = RingConfig {
            node,
            listen: address(0),
            peers: (1..=size).map(|id| (NodeId(id.into()), address(id))).collect(),
            key: [7; 32],
            heartbeat: Duration::from_millis(50),
            suspect_after: Duration::from_millis(300),
            lease: Duration::from_millis(400),
            lease_renew: Duration::from_millis(75),
        };
        let (socket, shared) = (Arc::<VirtualSocket>::default(), Arc::<RingShared>::default());
        let (event_tx, events) = mpsc::channel(MAX_EVENTS);
        let machine = VirtualMachine { clock, rng: StdRng::seed_from_u64(seed) };
        let driver =
            Driver::new(config, socket.clone(), machine, Arc::new(NoLeases), event_tx, shared.clone());
        VirtualNode { driver, socket, shared, events }
    }
}

pub(super) struct VirtualMachine {
    clock: Arc<AtomicU64>,
    rng: StdRng,
}

impl RingMachine for VirtualMachine {
    fn now(&self) -> BootTime {
        self.clock.load(Ordering::Relaxed)
    }

    fn random(&mut self) -> u64 {
        self.rng.random()
    }

    /// As long as a date in nanoseconds, so that reports have their real size.
    fn incarnation(&self) -> u64 {
        (1 << 60) + self.now()
    }
}

#[derive(Default)]
pub(super) struct VirtualSocket {
    pub incoming: Mutex<VecDeque<Vec<u8>>>,
    pub outgoing: Mutex<Vec<(NodeId, Vec<u8>)>>,
}

impl Datagrams for Arc<VirtualSocket> {
    async fn readable(&self) {}

    fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let bytes = self.incoming.lock().pop_front()?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Some(&buffer[..bytes.len()])
    }

    fn send(&self, to: SocketAddr, bytes: &[u8]) {
        self.outgoing.lock().push((NodeId(to.port().into()), bytes.to_vec()));
    }

    fn drain(&self) {
        self.incoming.lock().clear();
    }
}

struct NoLeases;

impl LeaseAgent for NoLeases {
    fn wants(&self) -> Vec<LeaseTargets> {
        Vec::new()
    }

    fn granted(&self, _: DatabaseId, _: Epoch, _: ReplicaId, _: BootTime) {}

    fn grant(&self, _: DatabaseId, _: Option<ReplicaId>, _: Epoch, _: BootTime) -> bool {
        false
    }

    fn scheduling_gap(&self, _: Duration) {}
}
