//! The transport as the control plane sees it, implemented by [`Peers`] and by the simulator.

use crate::{CallError, Handler, Peers, Service};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::{ClusterId, NodeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::timeout;

/// Calls between nodes. A call ends within its deadline. After `Unreachable` or `Timeout` it may have been
/// executed, or may still be. Streams use [`Peers`] directly, which avoids dynamic dispatch.
#[async_trait]
pub trait PeerNetwork: Send + Sync + 'static {
    fn me(&self) -> NodeId;
    /// Every node whose address is known.
    fn nodes(&self) -> Vec<NodeId>;
    /// Changes with [`PeerNetwork::nodes`]. The default, a closed channel, is for a network whose nodes are fixed.
    fn node_changes(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }
    /// Calls a node, which may be this one.
    async fn call(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError>;
    /// Calls a node on a new connection, which ends with the call. Release 0.9 refuses that.
    async fn call_anew(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        self.call(to, service, body, deadline).await
    }
    /// Whether the node's daemon reacts to a new connection that needs only small packets.
    async fn answers_small_packets(&self, to: NodeId, deadline: Duration) -> bool {
        let answer = self.call_anew(to, Service::Probe, Bytes::new(), deadline).await;
        matches!(answer, Ok(_) | Err(CallError::Refused(_)))
    }
    /// Replaces the connection for calls to a node, and those for sessions that stay silent for `deadline`.
    async fn replace_connections(&self, _to: NodeId, _deadline: Duration) {}
    /// Installs the handler of `service`.
    fn register(&self, service: Service, handler: Arc<dyn Handler>);
    /// Reports nodes whose connection broke, as a hint.
    fn on_lost(&self) -> broadcast::Receiver<NodeId>;
    /// Sets this node's cluster. Nodes of other clusters are then refused.
    fn join(&self, _cluster: ClusterId) {}
}

#[async_trait]
impl PeerNetwork for Peers {
    fn me(&self) -> NodeId {
        Peers::me(self)
    }

    fn nodes(&self) -> Vec<NodeId> {
        Peers::nodes(self)
    }

    fn node_changes(&self) -> watch::Receiver<()> {
        self.node_changes.subscribe()
    }

    async fn call(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        Peers::call(self, to, service, body, deadline).await
    }

    async fn call_anew(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let calling = self.call_on_new_connection(to, service, body);
        timeout(deadline, calling).await.unwrap_or(Err(CallError::Timeout(deadline)))
    }

    async fn answers_small_packets(&self, to: NodeId, deadline: Duration) -> bool {
        matches!(timeout(deadline, self.connect_and_close(to)).await, Ok(Ok(())))
    }

    async fn replace_connections(&self, to: NodeId, deadline: Duration) {
        self.replace_silent(to, deadline).await;
    }

    fn register(&self, service: Service, handler: Arc<dyn Handler>) {
        Peers::register(self, service, handler);
    }

    fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        Peers::on_lost(self)
    }

    fn join(&self, cluster: ClusterId) {
        Peers::join(self, cluster);
    }
}
