//! This node's connections to other regions. Each carries one call at a time, and is kept for the next.

use crate::wire::{self, RegionRequest, RegionResponse, printable};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_model::regions::{RegionPeer, RegionSecret};
use quorate_model::roster::Fingerprint;
use quorate_model::{NodeId, PartitionMap};
use quorate_partition_map::MapHandle;
use quorate_transport::enrolment::EnrolmentError;
use quorate_transport::region::RegionKey;
use quorate_transport::{PeerStream, Request};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The node fact with `region_advertise`.
pub const ADVERTISE_FACT: &str = "region_advertise";
/// For a call that waits for nothing but the other map.
pub const QUICK: Duration = Duration::from_secs(4);
/// The other side closes a connection that has been idle for twice as long.
pub const IDLE_LIMIT: Duration = Duration::from_secs(30);
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// The next node is tried too when one has not answered in this time.
const HEAD_START: Duration = Duration::from_millis(250);
const MAX_IDLE: usize = 64;

/// The addresses at which this cluster's nodes reach each other.
pub type NodeAddresses = Box<dyn Fn() -> BTreeMap<NodeId, String> + Send + Sync>;

pub struct RegionLink {
    pub map: MapHandle,
    pub addresses: NodeAddresses,
    pub node: NodeId,
    own_ip: IpAddr,
    /// A time at which this node's map had every change.
    pub(crate) map_current_ms: tokio::sync::Mutex<u64>,
    key: Mutex<Option<(RegionSecret, Arc<RegionKey>)>>,
    /// By the other region's key.
    pools: Mutex<BTreeMap<Fingerprint, ConnectionPool>>,
}

#[derive(Default)]
struct ConnectionPool {
    /// The address that has answered last.
    first: Option<String>,
    idle: Vec<(Instant, RegionConnection)>,
}

pub struct RegionConnection {
    address: String,
    /// The key that this node has proved.
    own_key: Fingerprint,
    pub stream: PeerStream,
}

#[derive(Clone, Debug)]
pub enum CallFailure {
    Refused(String),
    /// The region has answered, and may do it in a moment.
    Later(String),
    /// With what each address did. The request may have been carried out.
    Unanswered(String),
}

impl std::fmt::Display for CallFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CallFailure::Refused(why) => write!(f, "the other region refuses: {why}"),
            CallFailure::Later(why) => write!(f, "in the other region, {why}"),
            CallFailure::Unanswered(why) => write!(f, "the other region does not answer ({why})"),
        }
    }
}

impl CallFailure {
    pub fn unexpected() -> CallFailure {
        CallFailure::Unanswered("its answer cannot be read".to_owned())
    }
}

pub type RegionReply = (RegionResponse, Bytes);

impl RegionLink {
    pub fn new(map: MapHandle, addresses: NodeAddresses, (node, own_ip): (NodeId, IpAddr)) -> RegionLink {
        RegionLink {
            map,
            addresses,
            node,
            own_ip,
            map_current_ms: Default::default(),
            key: Mutex::default(),
            pools: Mutex::default(),
        }
    }

    pub fn known(&self) -> Arc<PartitionMap> {
        self.map.last_known()
    }

    pub fn own_key(&self) -> Option<Arc<RegionKey>> {
        let (map, mut loaded) = (self.known(), self.key.lock());
        let secret = map.regions.key.as_ref()?;
        if loaded.as_ref().is_none_or(|(known, _)| known != secret) {
            *loaded = RegionKey::load(secret).ok().map(|key| (secret.clone(), Arc::new(key)));
            self.pools.lock().clear();
        }
        loaded.as_ref().map(|(_, key)| key.clone())
    }

    fn peer(&self, region: &str) -> Result<RegionPeer, CallFailure> {
        let peer = self.known().regions.all.get(region).and_then(|region| region.0.peer.clone());
        peer.ok_or_else(|| CallFailure::Unanswered("the region was dropped".to_owned()))
    }

    pub async fn ask<R: Request<Protocol = RegionRequest>>(
        &self,
        region: &str,
        request: R,
        deadline: Duration,
    ) -> Result<R::Reply, CallFailure> {
        self.ask_peer(&self.peer(region)?, request, deadline).await
    }

    pub async fn ask_peer<R: Request<Protocol = RegionRequest>>(
        &self,
        peer: &RegionPeer,
        request: R,
        deadline: Duration,
    ) -> Result<R::Reply, CallFailure> {
        let (response, _) = self.call_peer(peer, (&request.into_message(), &[]), deadline).await?;
        R::read_reply(response).map_err(|_| CallFailure::unexpected())
    }

    pub async fn call_with(
        &self,
        region: &str,
        request: (&RegionRequest, &[u8]),
        deadline: Duration,
    ) -> Result<RegionReply, CallFailure> {
        self.call_peer(&self.peer(region)?, request, deadline).await
    }

    fn call_peer<'a>(
        &'a self,
        peer: &'a RegionPeer,
        request: (&'a RegionRequest, &'a [u8]),
        deadline: Duration,
    ) -> BoxFuture<'a, Result<RegionReply, CallFailure>> {
        Box::pin(async move {
            let (reply, connection) = self.exchange(peer, request, deadline).await?;
            // The other side has answered a stranger, and closes the connection.
            if !matches!(request.0, RegionRequest::Pair { .. }) {
                self.give_back(peer, connection);
            }
            Ok(reply)
        })
    }

    /// A call after which the connection is the caller's.
    pub fn open<'a>(
        &'a self,
        region: &'a str,
        request: (&'a RegionRequest, &'a [u8]),
    ) -> BoxFuture<'a, Result<PeerStream, CallFailure>> {
        Box::pin(async move {
            self.exchange(&self.peer(region)?, request, QUICK).await.map(|(_, connection)| connection.stream)
        })
    }

    pub fn close_idle(&self) {
        self.pools.lock().clear();
    }

    fn give_back(&self, peer: &RegionPeer, connection: RegionConnection) {
        let mut pools = self.pools.lock();
        let pool = pools.entry(peer.key).or_default();
        pool.idle.retain(|(since, _)| since.elapsed() < IDLE_LIMIT);
        if pool.idle.len() < MAX_IDLE {
            pool.idle.push((Instant::now(), connection));
        }
    }

    fn take_idle(&self, peer: &RegionPeer) -> Option<RegionConnection> {
        let own_key = self.own_key()?.hash;
        let mut pools = self.pools.lock();
        let mut idle = std::iter::from_fn(|| pools.get_mut(&peer.key)?.idle.pop());
        idle.find(|(since, idle)| {
            since.elapsed() < IDLE_LIMIT && idle.own_key == own_key && idle.stream.is_silent()
        })
        .map(|(_, idle)| idle)
    }

    /// The next call begins with the address after this one.
    fn avoid(&self, peer: &RegionPeer, address: &str) {
        let mut pools = self.pools.lock();
        let pool = pools.entry(peer.key).or_default();
        pool.idle.retain(|(_, idle)| idle.address != address);
        pool.first = peer
            .addresses
            .iter()
            .chain(&peer.addresses)
            .skip_while(|other| *other != address)
            .nth(1)
            .cloned();
    }

    /// Goes on to another node while the request is known not to have been carried out.
    async fn exchange(
        &self,
        peer: &RegionPeer,
        (request, bytes): (&RegionRequest, &[u8]),
        deadline: Duration,
    ) -> Result<(RegionReply, RegionConnection), CallFailure> {
        let (message, mut failures) = (wire::join(request, bytes), BTreeMap::new());
        loop {
            let mut connection = match self.take_idle(peer) {
                Some(idle) => idle,
                None => match self.connect(peer, &mut failures).await {
                    Some(new) => new,
                    None => break,
                },
            };
            let answer = wire::ask(&mut connection.stream, &message, deadline).await;
            let (why, may_go_on) = match answer.map(|message| wire::split(&message)) {
                Ok(Some((RegionResponse::Refused(why), _))) => {
                    return Err(CallFailure::Refused(printable(&why)));
                }
                Ok(Some((RegionResponse::Later(why), _))) => {
                    self.give_back(peer, connection);
                    return Err(CallFailure::Later(printable(&why)));
                }
                Ok(Some((RegionResponse::Unavailable(why), _))) => (printable(&why), true),
                Ok(Some(reply)) => return Ok((reply, connection)),
                Ok(None) => ("its answer cannot be read".to_owned(), false),
                Err(error) => (error.to_string(), false),
            };
            self.avoid(peer, &connection.address);
            failures.insert(connection.address, why);
            if !may_go_on {
                break;
            }
        }
        let each = Vec::from_iter(failures.iter().map(|(address, why)| format!("{address}: {why}")));
        Err(CallFailure::Unanswered(each.join("; ")))
    }

    /// To the first node that answers, of those that have not failed.
    async fn connect(
        &self,
        peer: &RegionPeer,
        failures: &mut BTreeMap<String, String>,
    ) -> Option<RegionConnection> {
        let (key, mut addresses) = (&self.own_key()?, peer.addresses.clone());
        let first = self.pools.lock().get(&peer.key).and_then(|pool| pool.first.clone());
        // The nodes begin with different ones.
        let own_turn = || self.node.0 as usize % peer.addresses.len().max(1);
        addresses.rotate_left(
            peer.addresses.iter().position(|to| Some(to) == first.as_ref()).unwrap_or_else(own_turn),
        );
        addresses.retain(|address| !failures.contains_key(address));
        let theirs = &[peer.key, self.known().regions.next_key_of(peer).unwrap_or(peer.key)];
        let attempt = |address: String| async move {
            let connecting = async {
                let resolved = quorate_config::address::resolve(&address, self.own_ip).await;
                key.connect_to_any(resolved.map_err(EnrolmentError::NotConnected)?, theirs).await
            };
            let late = |late: tokio::time::error::Elapsed| Err(EnrolmentError::NotConnected(late.into()));
            (timeout(CONNECT_LIMIT, connecting).await.unwrap_or_else(late), address)
        };
        let (mut waiting, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
        loop {
            attempts.extend(waiting.next().map(attempt));
            let (result, address) = tokio::select! {
                ended = attempts.next() => ended?,
                () = sleep(HEAD_START) => continue,
            };
            let why = match result {
                Ok(stream) => {
                    self.pools.lock().entry(peer.key).or_default().first = Some(address.clone());
                    return Some(RegionConnection { address, own_key: key.hash, stream });
                }
                Err(EnrolmentError::OtherAuthority) => {
                    "it is another cluster, or has dropped this region".to_owned()
                }
                Err(error) if error.to_string().contains("NoApplicationProtocol") => {
                    "it has no region".to_owned()
                }
                Err(error) => error.to_string(),
            };
            failures.insert(address, why);
        }
    }
}
