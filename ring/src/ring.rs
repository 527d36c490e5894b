//! The daemon's handle to the ring, and the start of the ring's thread.

use crate::config::{RingConfig, check};
use crate::driver::Driver;
use crate::event::{RingEvent, RingMember};
use crate::lease::LeaseAgent;
use crate::machine::ThisMachine;
use crate::packet::Codec;
use crate::port_check::PortCheckNonce;
use crate::shared::RingShared;
use crate::udp::{self, Datagrams, Udp};
use quorate_clock::boot_now;
use quorate_model::NodeId;
use quorate_tasks::Task;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Events queued for the daemon; of further ones, the driver keeps the latest about each node.
pub(crate) const MAX_EVENTS: usize = 1_024;
/// Probe requests queued for the ring; further ones are dropped.
const MAX_PROBES: usize = 64;

/// The loop returns only after a stop, once it has told the other nodes.
async fn supervised(ring_loop: impl Future<Output = ()> + Send + 'static) {
    Task::new("ring.heartbeats").woken_by("datagram").woken_by("timer").critical_until_done(ring_loop).await;
}

/// A cheaply cloned handle. The ring stops when its token is cancelled, not when its handles are dropped.
#[derive(Clone)]
pub struct Ring {
    shared: Arc<RingShared>,
    probes: mpsc::Sender<NodeId>,
    runtime: Option<Handle>,
}

impl Ring {
    /// Binds the port and starts the ring's thread. The event channel closes when the ring stops.
    pub async fn start(
        config: RingConfig,
        leases: Arc<dyn LeaseAgent>,
        stop: CancellationToken,
    ) -> io::Result<(Ring, mpsc::Receiver<RingEvent>)> {
        check(&config)?;
        let socket = udp::bind(config.listen)?;
        Ring::start_on(socket, config, leases, stop).await
    }

    pub(crate) async fn start_on(
        socket: UdpSocket,
        config: RingConfig,
        leases: Arc<dyn LeaseAgent>,
        stop: CancellationToken,
    ) -> io::Result<(Ring, mpsc::Receiver<RingEvent>)> {
        let (event_tx, events) = mpsc::channel(MAX_EVENTS);
        let (probes, doubt_rx) = mpsc::channel(MAX_PROBES);
        let shared = Arc::new(RingShared::default());
        let (started_tx, started) = oneshot::channel();
        let of_thread = Arc::clone(&shared);
        std::thread::Builder::new().name("ring".into()).spawn(move || {
            // The ring needs little CPU but is sensitive to delay.
            quorate_tasks::raise_thread_priority(10);
            match attach(socket) {
                Ok((runtime, udp)) => {
                    let driver = Driver::new(config, udp, ThisMachine, leases, event_tx, of_thread);
                    // The send fails if the caller cancelled the start.
                    if started_tx.send(Ok(runtime.handle().clone())).is_ok() {
                        runtime.block_on(supervised(driver.run(doubt_rx, stop)));
                    }
                }
                Err(error) => drop(started_tx.send(Err(error))),
            }
        })?;
        let runtime = Some(started.await.map_err(io::Error::other)??);
        Ok((Ring { shared, probes, runtime }, events))
    }

    /// That of its own thread, if it has one.
    pub fn runtime(&self) -> Option<Handle> {
        self.runtime.clone()
    }

    /// Creates a ring on any datagram transport. The caller runs the returned future.
    pub fn over(
        datagrams: impl Datagrams,
        config: RingConfig,
        leases: Arc<dyn LeaseAgent>,
        stop: CancellationToken,
    ) -> io::Result<(Ring, mpsc::Receiver<RingEvent>, impl Future<Output = ()> + Send)> {
        check(&config)?;
        let (event_tx, events) = mpsc::channel(MAX_EVENTS);
        let (probes, doubt_rx) = mpsc::channel(MAX_PROBES);
        let shared = Arc::new(RingShared::default());
        let driver = Driver::new(config, datagrams, ThisMachine, leases, event_tx, Arc::clone(&shared));
        Ok((Ring { shared, probes, runtime: None }, events, supervised(driver.run(doubt_rx, stop))))
    }

    /// The whole ring as this node sees it.
    pub fn view(&self) -> Vec<RingMember> {
        let snapshot = self.shared.snapshot.lock().clone();
        snapshot.view(boot_now())
    }

    #[cfg(test)]
    pub(crate) fn published_at(&self) -> quorate_clock::BootTime {
        self.shared.snapshot.lock().at
    }

    /// Whether enough credible reporters suspect the node.
    pub fn is_suspect(&self, node: NodeId) -> bool {
        self.shared.snapshot.lock().suspects.contains_key(&node)
    }

    /// Changes whenever [`Ring::is_suspect`] does for any node.
    pub fn suspect_changes(&self) -> watch::Receiver<()> {
        self.shared.suspect_changes.subscribe()
    }

    /// Replaces the other nodes of the ring. One without an address is watched, and sent nothing.
    pub fn set_nodes(&self, nodes: BTreeMap<NodeId, Option<SocketAddr>>) {
        *self.shared.next_nodes.lock() = Some(nodes);
        self.renew_now();
    }

    /// Signs with the first of these cluster keys from now on, and accepts them all.
    pub fn set_keys(&self, keys: &[[u8; 32]]) {
        *self.shared.next_codec.lock() = Codec::of_keys(keys);
    }

    /// Says whether all nodes run release 0.6 or later. Until then, a large ring works like a small one.
    pub fn set_all_relay(&self, all_relay: bool) {
        self.shared.all_relay.store(all_relay, Ordering::Relaxed);
    }

    /// Whether the datagram of this [port check](crate::port_check) has arrived lately.
    pub fn has_received(&self, nonce: &PortCheckNonce) -> bool {
        self.shared.port_checks.lock().contains(nonce)
    }

    /// Requests leases immediately, for a gate that is about to open.
    pub fn renew_now(&self) {
        self.shared.renew.notify_one();
    }

    /// Probes a node after a hint such as a broken connection. Without a reply it is suspected in half the
    /// usual time. In a large ring, only its watchers take the hint.
    pub fn probe(&self, node: NodeId) {
        // Losing the hint is harmless: heartbeats detect the failure too.
        let _ = self.probes.try_send(node);
    }
}

fn attach(socket: UdpSocket) -> io::Result<(Runtime, Udp)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
    let udp = {
        let _on_its_runtime = runtime.enter();
        Udp::attach(socket)?
    };
    Ok((runtime, udp))
}
