//! A node's interface to the network: calls and the ring's datagrams.

use super::filter::SimPacket;
use super::{ByteStream, Delivery, Mailbox, Net, PipePurpose, TWICE_PERMILLE};
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_proxy::ProxyPeers;
use quorate_proxy::pipe::simulated::MemoryStream;
use quorate_proxy::pipe::stream::Stream;
use quorate_ring::Datagrams;
use quorate_transport::{CallError, Handler, PeerNetwork, Service};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, oneshot};

pub struct SimPeers {
    pub(super) node: NodeId,
    pub(super) net: Arc<Net>,
}

impl SimPeers {
    pub fn net(&self) -> &Arc<Net> {
        &self.net
    }

    async fn send_call(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
        is_shared: bool,
    ) -> Result<Bytes, CallError> {
        let answer = {
            let mut inner = self.net.0.lock();
            inner.serial += 1;
            inner.traffic.calls += 1;
            let call = inner.serial;
            let (reply, answer) = oneshot::channel();
            inner.calls.insert(call, reply);
            let connection =
                if is_shared { *inner.connections.entry((self.node, to)).or_insert(call) } else { call };
            let request = Delivery::Request { from: self.node, to, service, body, call, connection };
            if to == self.node {
                let now = inner.now_ms;
                inner.post(now, request);
            } else {
                let control = matches!(service, Service::Raft | Service::Agent);
                // The second copy would bypass a filter.
                if control && inner.link_faults.filter.is_none() && inner.dice.chance(TWICE_PERMILLE) {
                    inner.traffic.doubled += 1;
                    let later = inner.now_ms + 1 + inner.dice.below(300);
                    inner.post(later, request.clone());
                }
                inner.send_on(connection, request);
            }
            answer
        };
        match tokio::time::timeout(deadline, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(CallError::Unreachable("the connection broke".to_owned())),
            Err(_) => Err(CallError::Timeout(deadline)),
        }
    }

    /// The node's socket for datagrams.
    pub fn datagrams(&self) -> Option<SimDatagrams> {
        let mailbox = self.net.0.lock().hosts.get(&self.node)?.mailbox.clone();
        Some(SimDatagrams { node: self.node, net: self.net.clone(), mailbox })
    }
}

#[async_trait::async_trait]
impl PeerNetwork for SimPeers {
    fn me(&self) -> NodeId {
        self.node
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.net.0.lock().members.clone()
    }

    async fn call(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        self.send_call(to, service, body, deadline, true).await
    }

    async fn call_anew(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        self.send_call(to, service, body, deadline, false).await
    }

    async fn replace_connections(&self, to: NodeId, _deadline: Duration) {
        // Simulated sessions share no connection, and each breaks by its own limit.
        self.net.0.lock().connections.remove(&(self.node, to));
    }

    fn register(&self, service: Service, handler: Arc<dyn Handler>) {
        if let Some(host) = self.net.0.lock().hosts.get_mut(&self.node) {
            host.handlers.insert(service, handler);
        }
    }

    fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        let inner = self.net.0.lock();
        match inner.hosts.get(&self.node) {
            Some(host) => host.lost.subscribe(),
            // The node is dying.
            None => broadcast::channel(1).1,
        }
    }
}

#[async_trait::async_trait]
impl ProxyPeers for SimPeers {
    async fn open_gate(&self, to: NodeId, hello: Bytes, _deadline: Duration) -> Result<Stream, CallError> {
        let pipe = self.net.open(self.node, to, PipePurpose::Gate(hello));
        let stream: Box<dyn MemoryStream> = Box::new(ByteStream::new(pipe));
        Ok(stream.into())
    }

    fn give_up_gates(&self, _node: NodeId) {
        // Simulated sessions share no connection.
    }
}

/// A node's address for datagrams.
pub fn address(node: NodeId) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, node.0 as u8), 7432).into()
}

pub struct SimDatagrams {
    node: NodeId,
    net: Arc<Net>,
    mailbox: Arc<Mailbox>,
}

impl Datagrams for SimDatagrams {
    async fn readable(&self) {
        if self.mailbox.waiting.lock().is_empty() {
            self.mailbox.arrived.notified().await;
        }
    }

    fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        let bytes = self.mailbox.waiting.lock().pop_front()?;
        let length = bytes.len().min(buffer.len());
        buffer[..length].copy_from_slice(&bytes[..length]);
        Some(&buffer[..length])
    }

    fn send(&self, to: SocketAddr, bytes: &[u8]) {
        let SocketAddr::V4(to) = to else { return };
        let to = NodeId(u64::from(to.ip().octets()[3]));
        let link = (self.node, to);
        let mut inner = self.net.0.lock();
        let loss = inner.link_faults.loss.get(&link).copied().unwrap_or(0);
        let packet = SimPacket { from: self.node, to, bytes: bytes.len(), is_wal: false, connection: None };
        if inner.link_faults.cut.contains(&link) || inner.drops(packet) || inner.dice.chance(loss) {
            inner.traffic.lost += 1;
            return;
        }
        let copies = if inner.dice.chance(TWICE_PERMILLE) { 2 } else { 1 };
        for _ in 0..copies {
            let due = inner.now_ms + inner.latency(self.node, to, false);
            inner.post(due, Delivery::Datagram { from: self.node, to, bytes: bytes.to_vec() });
        }
        inner.traffic.doubled += copies - 1;
    }

    fn drain(&self) {
        self.mailbox.waiting.lock().clear();
    }
}
