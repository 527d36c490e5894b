//! Sends and serves typed [`Request`]s between nodes.

use crate::error::{CallError, RpcError};
use crate::frame::{decode, encode};
use crate::handler::Handler;
use crate::network::PeerNetwork;
use crate::request::{BareReply, Protocol, Replied, Request};
use crate::service::Service;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use quorate_model::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

/// A message or a response, as postcard.
pub trait CallBody: Sized {
    fn into_body(self) -> Bytes;
    fn from_body(body: Bytes) -> Result<Self, RpcError>;
}

impl<T: Serialize + DeserializeOwned> CallBody for T {
    fn into_body(self) -> Bytes {
        encode(&self)
    }

    fn from_body(body: Bytes) -> Result<T, RpcError> {
        decode(&body)
    }
}

impl CallBody for BareReply {
    fn into_body(self) -> Bytes {
        self.0
    }

    fn from_body(body: Bytes) -> Result<BareReply, RpcError> {
        Ok(BareReply(body))
    }
}

/// The protocol of a [`Service`]. Override the methods only where releases differ in their encoding.
pub trait PeerProtocol: Protocol<Response: CallBody> + CallBody {
    const SERVICE: Service;

    fn encode_message(self) -> Bytes {
        self.into_body()
    }

    fn decode_message(body: Bytes) -> Result<Self, RpcError> {
        Self::from_body(body)
    }

    fn encode_response(response: Self::Response) -> Bytes {
        response.into_body()
    }

    fn decode_response(body: Bytes) -> Result<Self::Response, RpcError> {
        CallBody::from_body(body)
    }
}

/// Answers the requests of one service, with the guarantees of a [`Handler`].
#[async_trait]
pub trait RequestHandler: Send + Sync + 'static {
    type Protocol: PeerProtocol;

    async fn handle(
        &self,
        from: NodeId,
        request: Self::Protocol,
    ) -> Result<Replied<Self::Protocol>, RpcError>;
}

#[async_trait]
impl<H: RequestHandler> Handler for H {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        let request = H::Protocol::decode_message(body)?;
        let replied = self.handle(from, request).await?;
        Ok(H::Protocol::encode_response(replied.into_response()))
    }
}

/// A request that is encoded once and sent several times.
pub struct EncodedRequest<R>(Bytes, PhantomData<fn(R)>);

impl<R: Request<Protocol: PeerProtocol>> EncodedRequest<R> {
    pub fn new(request: R) -> Self {
        EncodedRequest(request.into_message().encode_message(), PhantomData)
    }

    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

/// The result of a call to each node, in the order in which the nodes were given.
pub type NodeReplies<T> = Vec<(NodeId, Result<T, CallError>)>;

/// Typed calls on any [`PeerNetwork`]. A reply that cannot be read is reported as [`CallError::Refused`].
pub trait TypedCalls: PeerNetwork {
    /// Asks a node, which may be this one.
    fn ask<R: Request<Protocol: PeerProtocol>>(
        &self,
        to: NodeId,
        request: R,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<R::Reply, CallError>> {
        self.ask_encoded(to, &EncodedRequest::new(request), deadline)
    }

    /// Asks all `nodes` at once.
    fn ask_all<R: Request<Protocol: PeerProtocol>>(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        request: R,
        deadline: Duration,
    ) -> BoxFuture<'_, NodeReplies<R::Reply>> {
        let request = EncodedRequest::new(request);
        let nodes = Vec::from_iter(nodes);
        let calls = join_all(nodes.iter().map(|node| self.ask_encoded(*node, &request, deadline)));
        Box::pin(futures::FutureExt::map(calls, |replies| nodes.into_iter().zip(replies).collect()))
    }

    fn ask_encoded<R: Request<Protocol: PeerProtocol>>(
        &self,
        to: NodeId,
        request: &EncodedRequest<R>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<R::Reply, CallError>> {
        let call = self.call(to, R::Protocol::SERVICE, request.0.clone(), deadline);
        Box::pin(async move {
            let body = call.await?;
            R::Protocol::decode_response(body).and_then(R::read_reply).map_err(CallError::Refused)
        })
    }

    /// Passes on any message of a protocol. Whoever made the request reads the response.
    fn forward<P: PeerProtocol>(
        &self,
        to: NodeId,
        message: P,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<P::Response, CallError>> {
        let call = self.call(to, P::SERVICE, message.encode_message(), deadline);
        Box::pin(async move { P::decode_response(call.await?).map_err(CallError::Refused) })
    }

    /// Installs the handler of its protocol's service.
    fn serve_requests<H: RequestHandler>(&self, handler: H) {
        self.register(H::Protocol::SERVICE, Arc::new(handler));
    }
}

impl<N: PeerNetwork + ?Sized> TypedCalls for N {}
