//! Answers the calls of other regions. This is the whole list of what a paired cluster can do here.

use crate::context::GeoNode;
use crate::link::{IDLE_LIMIT, NodeAddresses, QUICK, RegionLink};
use crate::orders::{self, ForcedDatabase};
use crate::pairing::RegionProbe;
use crate::progress::{self, GeoGauges};
use crate::sender;
use crate::status::{self, GeoRow};
use crate::wire::RegionRefusal::{Later, Refused, Unavailable};
use crate::wire::{
    self, DatabaseCall, IncomingDatabase, IncomingRegion, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES,
    RegionRefusal, RegionRequest,
};
use crate::{checks, exchange, revocations, sessions};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_config::token::JoinToken;
use quorate_model::roster::Fingerprint;
use quorate_model::{Database, NodeId, PartitionMap, Release, ServerId, SqlError};
use quorate_partition_map::MapHandle;
use quorate_proxy::ServerAnswer;
use quorate_tasks::spawn_once_on;
use quorate_transport::certificate::fingerprint;
use quorate_transport::region::{RegionHandler, RegionKey};
use quorate_transport::{PeerStream, Peers, Protocol, Replied, StreamHandler, StreamKind, read_frame};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::timeout;

const SLEEPER_FORWARD_LIMIT: Duration = Duration::from_secs(2);
/// For a caller that takes no bytes.
const WRITE_LIMIT: Duration = Duration::from_secs(600);

pub struct RegionService {
    pub link: Arc<RegionLink>,
    pub node: OnceLock<Arc<GeoNode>>,
}

/// A cheap handle.
#[derive(Clone)]
pub struct Geo(pub(crate) Arc<RegionService>);

impl Geo {
    /// Takes calls at the peer port.
    pub fn open(map: MapHandle, peers: &Peers, addresses: NodeAddresses, own_ip: IpAddr) -> Geo {
        let link = Arc::new(RegionLink::new(map, addresses, (peers.me(), own_ip)));
        let service = Arc::new(RegionService { link, node: OnceLock::new() });
        peers.register_regions(service.clone());
        Geo(service)
    }

    fn node(&self) -> Result<&GeoNode, SqlError> {
        let starting =
            || SqlError::unavailable("this node is starting").hint("Try again, or ask another node.");
        self.0.node.get().map(Arc::as_ref).ok_or_else(starting)
    }

    /// Makes `token` the one with which another cluster becomes the region `name`.
    pub async fn invite(
        &self,
        name: &str,
        token: JoinToken,
        expires_ms: Option<u64>,
    ) -> Result<JoinToken, SqlError> {
        self.0.link.invite(name, token, expires_ms).await
    }

    pub fn pair<'a>(&'a self, name: &'a str, token: &'a JoinToken) -> BoxFuture<'a, Result<(), SqlError>> {
        Box::pin(self.0.link.pair(name, token))
    }

    pub async fn probe(&self) -> BTreeMap<String, RegionProbe> {
        self.0.link.probe().await
    }

    /// Refuses a rotation of the region key that could not end now.
    pub fn check_rotation(&self) -> BoxFuture<'_, Result<(), SqlError>> {
        Box::pin(self.0.link.check_rotation())
    }

    /// Has every region accept the next key, and returns the step that changes to it.
    pub fn offer_next_key(&self) -> BoxFuture<'_, Result<quorate_model::regions::RegionKeyStep, SqlError>> {
        Box::pin(self.0.link.offer_next_key())
    }

    /// Has every region forget the keys before the current one.
    pub fn confirm_key(&self) -> BoxFuture<'_, Result<(), SqlError>> {
        Box::pin(self.0.link.confirm_key())
    }

    /// Returns a warning if the server has a follower that does not confirm its current logins.
    pub fn await_follower(&self, server: ServerId) -> BoxFuture<'_, Option<SqlError>> {
        Box::pin(self.0.link.await_follower(server))
    }

    pub async fn check_copies(
        &self,
        server: ServerId,
        region: &str,
        sizes: impl Fn(&Database) -> u64,
    ) -> Result<(), SqlError> {
        orders::check_copies(self.node()?, server, region, sizes).await
    }

    pub fn switch_problems(&self, server: ServerId) -> BoxFuture<'_, Result<Vec<String>, SqlError>> {
        Box::pin(async move { orders::switch_problems(self.node()?, server).await })
    }

    pub fn switch(&self, server: ServerId) -> BoxFuture<'_, Result<(), SqlError>> {
        Box::pin(async move { orders::switch(self.node()?, server).await })
    }

    pub fn force(&self, server: ServerId) -> BoxFuture<'_, Result<Vec<ForcedDatabase>, SqlError>> {
        Box::pin(async move { orders::force(self.node()?, server).await })
    }

    pub fn rows(&self) -> BoxFuture<'_, Result<Vec<GeoRow>, SqlError>> {
        Box::pin(async move { Ok(status::rows(self.node()?).await) })
    }

    pub fn gauges(&self) -> Vec<GeoGauges> {
        self.node().map(progress::gauges).unwrap_or_default()
    }

    /// This region's role for the server, and whether clients should come here for it. `None` if there is no such server.
    pub fn ownership(&self, server: &str) -> Option<(&'static str, bool)> {
        let map = self.0.link.known();
        let server = map.server_named(server)?.id;
        Some(match map.geo(server).filter(|geo| !geo.is_ending) {
            None if map.is_remnant(server) => ("none", false),
            None => ("owner", true),
            Some(geo) if geo.follows() || geo.is_closed() => (geo.role_name(), false),
            Some(_) if !self.node().is_ok_and(GeoNode::is_confirmed) => ("closed", false),
            Some(geo) => (geo.role_name(), true),
        })
    }
}

/// Who has sent a request.
enum RegionCaller {
    Key(Fingerprint),
    /// A node of this cluster has taken it from that region.
    Forwarded(String),
}

fn plain(replied: Replied<RegionRequest>) -> Result<Option<Bytes>, RegionRefusal> {
    Ok(Some(wire::join(&replied.into_response(), &[]).into()))
}

impl RegionService {
    async fn serve_calls(&self, caller: RegionCaller, mut stream: PeerStream) {
        while let Ok(Ok(request)) = timeout(2 * IDLE_LIMIT, read_frame(&mut stream, MAX_REQUEST_BYTES)).await
        {
            let answer = self.answer(&caller, request, Some(&mut stream)).await;
            let Some(response) = answer.unwrap_or_else(|refusal| Some(refusal.into_frame())) else {
                return;
            };
            if !matches!(timeout(WRITE_LIMIT, wire::write(&mut stream, &response)).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// `None`: the connection has carried a session.
    async fn answer(
        &self,
        caller: &RegionCaller,
        message: Bytes,
        stream: Option<&mut PeerStream>,
    ) -> Result<Option<Bytes>, RegionRefusal> {
        let unknown = || Refused(format!("release {} does not know this call", Release::CURRENT));
        let (request, bytes) = wire::split::<RegionRequest>(&message).ok_or_else(unknown)?;
        let (region, request) = match (caller, request.into_incoming()) {
            (RegionCaller::Key(key), IncomingRegion::Pair { secret, from, reply }) => {
                return plain(reply.with(self.link.accept(*key, fingerprint(&secret), from).await?));
            }
            (RegionCaller::Key(key), request) => (self.link.region_of(key).await?, request),
            (RegionCaller::Forwarded(region), request) => (region.clone(), request),
        };
        if let IncomingRegion::Hello { from, reply } = request {
            return plain(reply.with(self.link.greet(&region, from)?));
        }
        // A stranger's connection, of a region that this node has only just heard of, has too little room.
        let (node, stream) =
            self.node.get().zip(stream).ok_or_else(|| Unavailable("it is starting".to_owned()))?;
        let map = node.map();
        match request {
            IncomingRegion::Pair { .. } | IncomingRegion::Hello { .. } => Err(unknown()),
            IncomingRegion::News { seen, known, reply } => {
                let runtime = node.runtime.clone();
                let node = node.clone();
                let answer = spawn_once_on("geo.answer", &runtime, async move {
                    exchange::answer(&node, &region, seen, &known).await
                });
                plain(reply.with(answer.await.map_err(|error| Unavailable(error.to_string()))??))
            }
            IncomingRegion::Keys { current, next, reply } => match caller {
                RegionCaller::Key(key) if *key == current => {
                    plain(reply.with(self.link.accept_keys(current, next).await?))
                }
                _ => Err(Refused("the call has come with another key".to_owned())),
            },
            IncomingRegion::AwaitLogins { key, roles, verifier, reply } => {
                plain(reply.with(self.link.await_logins(&region, &key, roles, verifier).await?))
            }
            IncomingRegion::Copies { reply } => plain(reply.with(status::copies_for(node, &region).await)),
            IncomingRegion::Check { news, sizes, ends, reply } => {
                if !self.link.catches_up().await {
                    return Err(Unavailable(crate::pairing::NO_MAJORITY.to_owned()));
                }
                let manifest = news.manifest.as_ref().ok_or_else(unknown)?;
                plain(reply.with(match ends {
                    None => checks::of_following(node, &news, manifest, &sizes).await,
                    Some(ends) => checks::of_switch(node, &region, &news, manifest, &ends).await,
                }))
            }
            IncomingRegion::MakeServerDatabase { key, reply } => {
                let (server, _) = map
                    .geo_server_keyed(&region, &key)
                    .ok_or_else(|| Refused("it has no such server".to_owned()))?;
                let error =
                    node.parts.tenancy.make_server_database(server.id).await.err().map(|error| error.bytes());
                plain(reply.with(ServerAnswer { notices: Vec::new(), error }))
            }
            IncomingRegion::Database { id, call, .. } => {
                let (map, id) = self.owned(node, &region, &id).await?;
                let database = &map.databases[&id];
                let primary =
                    database.node_of(database.current.primary).filter(|primary| *primary != self.link.node);
                match (call, primary.filter(|_| matches!(caller, RegionCaller::Key(_)))) {
                    // The primary's node keeps count of the copies, but any node can answer.
                    (call @ (DatabaseCall::Wal(_) | DatabaseCall::Archive), Some(primary))
                        if database.is_asleep() =>
                    {
                        match tokio::time::timeout(
                            SLEEPER_FORWARD_LIMIT,
                            forward(node, (primary, id), region, &message),
                        )
                        .await
                        {
                            Ok(Ok(answer)) => Ok(Some(answer)),
                            _ => about_database(node, &map, database, call, bytes).await.map(Some),
                        }
                    }
                    (DatabaseCall::Wal(_) | DatabaseCall::Archive, Some(primary)) => {
                        forward(node, (primary, id), region, &message).await.map(Some)
                    }
                    (DatabaseCall::Gate, _) => {
                        sessions::splice(node, &map, database, &bytes, stream).await.map(|()| None)
                    }
                    (call, _) => about_database(node, &map, database, call, bytes).await.map(Some),
                }
            }
        }
    }

    async fn owned(
        &self,
        node: &GeoNode,
        region: &str,
        id: &str,
    ) -> Result<(Arc<PartitionMap>, quorate_model::DatabaseId), RegionRefusal> {
        let find = || {
            let map = node.map();
            let found = node.find(&map, region, id).map(|database| (database.id, database.is_following()));
            found.map(|(id, is_following)| (map, id, is_following))
        };
        // A node that is cut off would keep the caller from asking another.
        if !node.is_confirmed() || find().is_none() && !self.link.catches_up().await {
            return Err(Unavailable(crate::pairing::NO_MAJORITY.to_owned()));
        }
        match find() {
            None => Err(Refused("it has no such database".to_owned())),
            Some((_, _, true)) => Err(Later("the database is not open yet".to_owned())),
            Some((map, id, false)) => Ok((map, id)),
        }
    }
}

async fn about_database(
    node: &GeoNode,
    map: &PartitionMap,
    database: &Database,
    call: DatabaseCall,
    bytes: Bytes,
) -> Result<Bytes, RegionRefusal> {
    let replied = match call.into_incoming() {
        IncomingDatabase::Wal { request, reply } => reply.with(sender::wal(node, database, request).await?),
        IncomingDatabase::Archive { reply } => reply.with(sender::offer(node, map, database)?),
        IncomingDatabase::Get { path, reply } => reply.with(sender::get(node, database, &path).await?),
        IncomingDatabase::List { folder, after, reply } => {
            reply.with(Some(sender::list(node, database, &folder, after.as_deref()).await?))
        }
        IncomingDatabase::Ask { reply } => reply.with(sessions::ask(node, map, database, bytes).await?),
        IncomingDatabase::Gate { .. } => {
            return Err(Refused("a session needs a connection of its own".to_owned()));
        }
        IncomingDatabase::Statement { user, order, reply } => {
            reply.with(node.parts.tenancy.carry_out(sessions::target(database, user)?, order).await)
        }
        IncomingDatabase::Spread { user, mentioned, reply } => {
            reply.with(revocations::spread(node, sessions::target(database, user)?, mentioned).await)
        }
    };
    Ok(replied.into_response().into_frame())
}

/// To the primary's node, for as long as it is that.
async fn forward(
    node: &GeoNode,
    (to, id): (NodeId, quorate_model::DatabaseId),
    region: String,
    request: &[u8],
) -> Result<Bytes, RegionRefusal> {
    let ask = async {
        let mut stream =
            node.parts.peers.open_shared(to, StreamKind::Region, region.into(), QUICK / 2).await.ok()?;
        wire::write(&mut stream, request).await.ok()?;
        read_frame(&mut stream, MAX_RESPONSE_BYTES).await.ok()
    };
    let mut watch = node.link.map.watch();
    let has_moved = |map: &Arc<PartitionMap>| {
        map.databases.get(&id).is_none_or(|now| now.node_of(now.current.primary) != Some(to))
    };
    let answer = tokio::select! {
        answer = timeout(QUICK, ask) => answer.ok().flatten(),
        _ = async { watch.wait_for(has_moved).await.is_ok() } => None,
    };
    answer.ok_or_else(|| Later("its primary's node does not answer".to_owned()))
}

#[async_trait::async_trait]
impl RegionHandler for RegionService {
    fn key(&self) -> Option<Arc<RegionKey>> {
        self.link.own_key()
    }

    async fn call(&self, caller: Fingerprint, body: Bytes) -> Bytes {
        self.answer(&RegionCaller::Key(caller), body, None)
            .await
            .map_or_else(RegionRefusal::into_frame, Option::unwrap_or_default)
    }

    fn is_paired(&self, caller: &Fingerprint) -> bool {
        self.link.known().regions.with_key(caller).is_some()
    }

    async fn serve(&self, caller: Fingerprint, stream: PeerStream) {
        let mut watch = self.link.map.watch();
        let retired = async { while self.is_paired(&caller) && watch.changed().await.is_ok() {} };
        tokio::select! {
            () = self.serve_calls(RegionCaller::Key(caller), stream) => {}
            () = retired => {}
        }
    }
}

#[async_trait::async_trait]
impl StreamHandler for RegionService {
    async fn accept(&self, _: NodeId, region: Bytes, stream: PeerStream) {
        self.serve_calls(RegionCaller::Forwarded(String::from_utf8_lossy(&region).into_owned()), stream)
            .await;
    }
}
