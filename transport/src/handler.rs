//! The traits by which a node serves calls and streams.

use crate::PeerStream;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The recipient of a call. The numbers are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Service {
    /// Raft's own messages, between the nodes of the partition map.
    Raft = 1,
    /// Requests to the map's leader: proposals, read barriers.
    Map = 2,
    /// Orders of a coordinator to the agents of replicas.
    Agent = 3,
    /// Between proxies: cancel requests.
    Proxy = 4,
    /// Admin requests to another node.
    Admin = 5,
}

impl Service {
    pub(crate) const ALL: [Service; 5] =
        [Service::Raft, Service::Map, Service::Agent, Service::Proxy, Service::Admin];

    pub(crate) fn from_wire(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|s| *s as u8 == number)
    }
}

/// The purpose of a stream. The numbers are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum StreamKind {
    /// Replication between a walreceiver and a walsender.
    Tunnel = 1,
    /// A client session, from its entry node to the primary's gate.
    Gate = 2,
}

impl StreamKind {
    pub(crate) const ALL: [StreamKind; 2] = [StreamKind::Tunnel, StreamKind::Gate];

    pub(crate) fn from_wire(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|k| *k as u8 == number)
    }
}

/// Answers the calls of one service. `from` is authenticated by the caller's certificate.
///
/// Each call runs to completion in its own task, even if the caller has given up.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, Fault>;
}

/// Serves the streams of one kind, each in its own task. `from` is authenticated by the peer's certificate.
#[async_trait]
pub trait StreamHandler: Send + Sync + 'static {
    async fn accept(&self, from: NodeId, hello: Bytes, stream: PeerStream);
}

/// A handler's error, returned to the caller. Safe to show to users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);

impl Fault {
    pub fn new(text: impl Into<String>) -> Self {
        Fault(text.into())
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No connection, or it broke before the answer: the call may or may not have been carried out.
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    /// The other side answered with a refusal.
    #[error(transparent)]
    Refused(Fault),
    /// The deadline passed: the call may or may not have been carried out.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The request exceeds the frame limit; nothing was sent.
    #[error("a message of {0} bytes is larger than is allowed")]
    TooLarge(usize),
}
