//! Calls and gate streams to other nodes. The simulator has its own implementation.

use crate::pipe::stream::Stream;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_transport::{CallError, PeerNetwork, Peers, StreamKind};
use std::time::Duration;

#[async_trait]
pub trait ProxyPeers: PeerNetwork {
    /// Opens a stream to the gates of a node, as [`Peers::open_shared`] does.
    async fn open_gate(&self, to: NodeId, hello: Bytes, deadline: Duration) -> Result<Stream, CallError>;
    /// As [`Peers::retire_shared`].
    fn give_up_gates(&self, node: NodeId);
}

#[async_trait]
impl ProxyPeers for Peers {
    async fn open_gate(&self, to: NodeId, hello: Bytes, deadline: Duration) -> Result<Stream, CallError> {
        self.open_shared(to, StreamKind::Gate, hello, deadline).await.map(Stream::from)
    }

    fn give_up_gates(&self, node: NodeId) {
        self.retire_shared(node);
    }
}

/// The gates of the databases that another region owns.
#[async_trait]
pub trait OtherRegion: Send + Sync + 'static {
    /// The error says why there is no answer.
    async fn ask(&self, question: crate::rpc::ProxyRequest) -> Result<crate::rpc::ProxyResponse, String>;
    async fn open_gate(
        &self,
        hello: crate::codec::gate_message::GateHandshake,
    ) -> Result<quorate_transport::PeerStream, String>;
}
