//! A node's connections to all other nodes.

mod checks;
mod server;

use crate::dial::dial;
use crate::enrolment::EnrolmentHandler;
use crate::frame::MAX_FRAME_BYTES;
use crate::identity::Identity;
use crate::message::{CALL_HEAD_BYTES, MAX_PREFACE_BYTES, Preface};
use crate::mux::StreamPool;
use crate::peer_link::{LinkContext, PeerLink};
use crate::region::RegionHandler;
use crate::{CallError, Handler, PeerStream, RpcError, Service, StreamHandler, StreamKind};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_model::{ClusterId, NodeId, Release};
use quorate_tasks::{Task, once, spawn_once_on};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Events that a subscriber of [`Peers::on_lost`] may lag behind before it misses some.
const LOST_QUEUE: usize = 256;

pub struct Peers {
    context: Arc<LinkContext>,
    links: Mutex<BTreeMap<NodeId, Arc<PeerLink>>>,
    /// Changes with the keys of `links`.
    pub(crate) node_changes: watch::Sender<()>,
    stream_pool: StreamPool,
    handlers: Mutex<BTreeMap<Service, Arc<dyn Handler>>>,
    stream_handlers: Mutex<BTreeMap<StreamKind, Arc<dyn StreamHandler>>>,
    enrolment_handler: Mutex<Option<Arc<dyn EnrolmentHandler>>>,
    region_handler: Mutex<Option<Arc<dyn RegionHandler>>>,
    /// Cancelled when the node is removed from the cluster.
    removals: Mutex<BTreeMap<NodeId, CancellationToken>>,
    is_member: OnceLock<Box<dyn Fn(NodeId) -> bool + Send + Sync>>,
}

impl Peers {
    /// Connects lazily. All calls run on the current runtime, whichever thread makes them.
    pub fn new(identity: Arc<Identity>, addresses: BTreeMap<NodeId, String>) -> Arc<Peers> {
        Peers::with_streams(identity, addresses, Handle::current())
    }

    /// Like [`Peers::new`], but serves incoming streams on the runtime `streams`.
    pub fn with_streams(
        identity: Arc<Identity>,
        addresses: BTreeMap<NodeId, String>,
        streams: Handle,
    ) -> Arc<Peers> {
        let (lost, _) = broadcast::channel(LOST_QUEUE);
        let slots =
            addresses.into_iter().map(|(node, address)| (node, PeerLink::new(node, address))).collect();
        Arc::new(Peers {
            context: Arc::new(LinkContext { identity, runtime: Handle::current(), streams, lost }),
            links: Mutex::new(slots),
            node_changes: watch::Sender::default(),
            stream_pool: StreamPool::default(),
            handlers: Mutex::default(),
            stream_handlers: Mutex::default(),
            enrolment_handler: Mutex::default(),
            region_handler: Mutex::default(),
            removals: Mutex::default(),
            is_member: OnceLock::new(),
        })
    }

    pub fn me(&self) -> NodeId {
        self.context.identity.node()
    }

    /// Sets this node's cluster. New connections announce it, and nodes that announce another are refused.
    pub fn join(&self, cluster: ClusterId) {
        if self.context.identity.join(cluster) {
            for slot in self.links.lock().values() {
                slot.renew();
            }
        }
    }

    /// Adds a node or changes its address.
    pub fn set_address(&self, node: NodeId, address: String) {
        let mut slots = self.links.lock();
        match slots.get(&node) {
            Some(slot) if slot.address() == address => return,
            Some(slot) => slot.set_address(address),
            None => {
                slots.insert(node, PeerLink::new(node, address));
                self.node_changes.send_replace(());
            }
        }
        drop(slots);
        self.stream_pool.retire(node);
    }

    /// Forgets a node, closes its connections and refuses it from now on.
    pub fn shut_out(&self, node: NodeId) {
        self.removal_of(node).cancel();
        if self.links.lock().remove(&node).is_some() {
            self.node_changes.send_replace(());
        }
        self.stream_pool.retire(node);
    }

    /// From now on, refuses a certificate that names neither a member nor a node whose address is known. The latter lets
    /// a node that was away follow a leader that has joined meanwhile.
    pub fn admit_only(&self, is_member: impl Fn(NodeId) -> bool + Send + Sync + 'static) {
        let _ = self.is_member.set(Box::new(is_member));
    }

    /// Tells the release that the map has recorded for a node. Until then, peers before 0.9 are refused.
    pub fn read_releases(&self, recorded: impl Fn(NodeId) -> Option<Release> + Send + Sync + 'static) {
        let _ = self.context.identity.recorded_release.set(Box::new(recorded));
    }

    /// See [`Peers::admit_only`].
    pub fn knows(&self, node: NodeId) -> bool {
        self.link(node).is_ok() || self.is_member.get().is_none_or(|is_member| is_member(node))
    }

    /// Every node whose address is known.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.links.lock().keys().copied().collect()
    }

    /// Calls a node, which may be this one, and waits up to `deadline` for the response.
    ///
    /// After `Unreachable` and `Timeout` the call may or may not have been carried out. While a node cannot
    /// be reached, calls fail at once between attempts to connect.
    pub async fn call(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        if body.len() + CALL_HEAD_BYTES > MAX_FRAME_BYTES {
            return Err(CallError::TooLarge(body.len()));
        }
        let asking = async {
            if to == self.me() {
                return self.call_self(service, body).await;
            }
            self.link(to)?.link(&self.context).await?.call(service, body).await
        };
        timeout(deadline, asking).await.unwrap_or(Err(CallError::Timeout(deadline)))
    }

    /// The runtime for incoming streams, and for outgoing ones that calls must not delay.
    pub fn streams(&self) -> &Handle {
        &self.context.streams
    }

    /// Opens a stream on a dedicated connection, bound to the caller's runtime.
    pub async fn open(
        &self,
        to: NodeId,
        kind: StreamKind,
        hello: Bytes,
        deadline: Duration,
    ) -> Result<PeerStream, CallError> {
        let address = self.address_for(to, &hello)?;
        let preface = Preface::Stream(kind, hello);
        let dialing = dial(&self.context.identity, to, &address, &preface);
        timeout(deadline, dialing).await.unwrap_or(Err(CallError::Timeout(deadline))).map(PeerStream::own)
    }

    /// Opens a stream to this node's own handler, without the network.
    pub fn open_here(&self, kind: StreamKind, hello: Bytes) -> Result<PeerStream, CallError> {
        let missing = || CallError::Refused(RpcError::new("this node does not take such streams (yet)"));
        let (handler, me) = (self.stream_handler(kind).ok_or_else(missing)?, self.me());
        let (ours, theirs) = PeerStream::pair().map_err(|error| CallError::Unreachable(error.to_string()))?;
        spawn_once_on("transport.local_stream", self.streams(), async move {
            handler.accept(me, hello, theirs).await
        });
        Ok(ours)
    }

    /// Opens a stream on this thread's shared connection to the node. Does not wait for the peer: if it
    /// refuses the stream, the first read fails.
    pub async fn open_shared(
        &self,
        to: NodeId,
        kind: StreamKind,
        hello: Bytes,
        deadline: Duration,
    ) -> Result<PeerStream, CallError> {
        let address = self.address_for(to, &hello)?;
        let opening = self.stream_pool.open(&self.context.identity, to, &address, kind as u8, &hello);
        timeout(deadline, opening).await.unwrap_or(Err(CallError::Timeout(deadline))).map(PeerStream::shared)
    }

    /// Makes new shared streams to an unresponsive node use a new connection. Existing streams continue.
    pub fn retire_shared(&self, node: NodeId) {
        self.stream_pool.retire(node);
    }

    /// Reports nodes whose incoming or outgoing RPC connection broke, as a hint for failure detection.
    pub fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        self.context.lost.subscribe()
    }

    /// Installs the handler of `service`.
    pub fn register(&self, service: Service, handler: Arc<dyn Handler>) {
        self.handlers.lock().insert(service, handler);
    }

    /// Installs the handler for streams of `kind`.
    pub fn register_stream(&self, kind: StreamKind, handler: Arc<dyn StreamHandler>) {
        self.stream_handlers.lock().insert(kind, handler);
    }

    /// Installs the handler of [`crate::enrolment`] calls.
    pub fn register_enrolment(&self, handler: Arc<dyn EnrolmentHandler>) {
        *self.enrolment_handler.lock() = Some(handler);
    }

    /// Installs the handler of [`crate::region`] calls.
    pub fn register_regions(&self, handler: Arc<dyn RegionHandler>) {
        *self.region_handler.lock() = Some(handler);
    }

    /// Serves other nodes until `stop`, then closes all incoming connections.
    pub fn serve(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Task::new("transport.accept")
            .woken_by("connection")
            .until(&stop)
            .critical(server::serve(self, listener))
            .into_future()
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.context.identity
    }

    fn removal_of(&self, node: NodeId) -> CancellationToken {
        self.removals.lock().entry(node).or_default().clone()
    }

    fn report_lost(&self, node: NodeId) {
        // There may be no subscriber.
        let _ = self.context.lost.send(node);
    }

    /// Lets the next call connect at once, because the node has just connected to this one.
    fn reset_backoff(&self, node: NodeId) {
        if let Ok(slot) = self.link(node) {
            slot.reset_backoff();
        }
    }

    fn stream_handler(&self, kind: StreamKind) -> Option<Arc<dyn StreamHandler>> {
        self.stream_handlers.lock().get(&kind).cloned()
    }

    /// Executes a call locally. A handler's panic becomes an error response.
    fn dispatch(
        &self,
        from: NodeId,
        service: Option<Service>,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, RpcError>> + Send + 'static {
        let handler = service.and_then(|service| self.handlers.lock().get(&service).cloned());
        async move {
            let handler =
                handler.ok_or_else(|| RpcError::new("this node does not offer that service (yet)"))?;
            match AssertUnwindSafe(once("transport.call", handler.call(from, body))).catch_unwind().await {
                Ok(result) => result,
                Err(_) => Err(RpcError::new("the call failed inside the node; see its log")),
            }
        }
    }

    /// Like a remote call, a local one runs to completion even if the caller gives up.
    async fn call_self(&self, service: Service, body: Bytes) -> Result<Bytes, CallError> {
        let call = self.context.runtime.spawn(self.dispatch(self.me(), Some(service), body));
        match call.await {
            Ok(result) => result.map_err(CallError::Refused),
            Err(_) => Err(CallError::Unreachable("this node is shutting down".to_owned())),
        }
    }

    /// Checks the hello's size and returns the node's address.
    fn address_for(&self, to: NodeId, hello: &Bytes) -> Result<String, CallError> {
        if hello.len() + 2 > MAX_PREFACE_BYTES {
            return Err(CallError::TooLarge(hello.len()));
        }
        Ok(self.link(to)?.address())
    }

    fn link(&self, node: NodeId) -> Result<Arc<PeerLink>, CallError> {
        let slot = self.links.lock().get(&node).cloned();
        slot.ok_or_else(|| CallError::Unreachable("its address is not known".to_owned()))
    }
}
