//! The traits by which a node serves calls and streams.

use crate::{PeerStream, RpcError};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;

/// Answers the calls of one service. `from` is authenticated by the caller's certificate.
///
/// Each call runs to completion in its own task, even if the caller has given up.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError>;
}

/// Serves the streams of one kind, each in its own task. `from` is authenticated by the peer's certificate.
#[async_trait]
pub trait StreamHandler: Send + Sync + 'static {
    async fn accept(&self, from: NodeId, hello: Bytes, stream: PeerStream);
}
