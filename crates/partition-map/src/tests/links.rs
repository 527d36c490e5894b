//! A filter on the calls between the nodes of a test. A busy machine can cause an election at any time, so a test that
//! depends on who leads names the only candidate.

use crate::wire::MapRequest;
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::{ClusterId, NodeId};
use quorate_transport::{CallError, Handler, PeerNetwork, Peers, RpcError, Service, decode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;

#[derive(Default)]
pub(super) struct Links {
    /// Polls of all other nodes are dropped.
    pub(super) candidate: Option<NodeId>,
    /// Calls from the first node to the second are dropped.
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
    /// Added to the round trip of every poll.
    pub(super) poll_delay: Option<Duration>,
    /// Added to the round trip of every call of Raft.
    pub(super) raft_delay: Option<Duration>,
    /// The rate at which calls reach a node.
    pub(super) bytes_per_ms: BTreeMap<NodeId, u64>,
    /// Nodes that have polled for an election.
    pub(super) polled: BTreeSet<NodeId>,
    /// Nodes that have asked to be removed from the group.
    pub(super) leaving: BTreeSet<NodeId>,
    /// Nodes that have the cluster's id on disk.
    pub(super) joined: BTreeSet<NodeId>,
}

impl Links {
    fn passes(&mut self, from: NodeId, to: NodeId, service: Service, body: &Bytes) -> bool {
        match (service == Service::Map).then(|| decode(body).unwrap()) {
            Some(MapRequest::WouldVote { .. }) => {
                self.polled.insert(from);
                if self.candidate.is_some_and(|only| only != from) {
                    return false;
                }
            }
            Some(MapRequest::Leave { .. }) => _ = self.leaving.insert(from),
            _ => {}
        }
        !self.cut.contains(&(from, to))
    }
}

pub(super) struct FilteredPeers {
    pub(super) peers: Arc<Peers>,
    pub(super) links: Arc<Mutex<Links>>,
}

#[async_trait]
impl PeerNetwork for FilteredPeers {
    fn me(&self) -> NodeId {
        self.peers.me()
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.peers.nodes()
    }

    async fn call(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        if !self.links.lock().passes(self.me(), to, service, &body) {
            return Err(CallError::Unreachable("dropped by the test".to_owned()));
        }
        let is_poll = service == Service::Map && matches!(decode(&body), Ok(MapRequest::WouldVote { .. }));
        let delay = self.links.lock().poll_delay.filter(|_| is_poll);
        let rate = self.links.lock().bytes_per_ms.get(&to).copied();
        let sending = rate.map(|rate| Duration::from_millis(body.len() as u64 / rate));
        let raft_delay = self.links.lock().raft_delay.filter(|_| service == Service::Raft);
        if let Some(delay) = delay.or(raft_delay).or(sending) {
            tokio::time::sleep(delay.min(limit)).await;
            if delay >= limit {
                return Err(CallError::Timeout(limit));
            }
        }
        self.peers.call(to, service, body, limit).await
    }

    fn register(&self, service: Service, handler: Arc<dyn Handler>) {
        let incoming = Incoming { me: self.me(), service, handler, links: self.links.clone() };
        self.peers.register(service, Arc::new(incoming));
    }

    fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        self.peers.on_lost()
    }

    fn join(&self, cluster: ClusterId) {
        self.peers.join(cluster);
        self.links.lock().joined.insert(self.me());
    }
}

/// Filters the calls of nodes in other processes.
struct Incoming {
    me: NodeId,
    service: Service,
    handler: Arc<dyn Handler>,
    links: Arc<Mutex<Links>>,
}

#[async_trait]
impl Handler for Incoming {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        if !self.links.lock().passes(from, self.me, self.service, &body) {
            return Err(RpcError::new("dropped by the test"));
        }
        self.handler.call(from, body).await
    }
}
