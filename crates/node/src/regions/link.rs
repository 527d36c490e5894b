//! This node's calls to other regions.

use super::wire::{Introduction, RegionRequest, RegionResponse};
use crate::address;
use crate::admin::context::RegionProbe;
use crate::directory::Directory;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_config::token::JoinToken;
use quorate_model::regions::{Invitation, MAX_REGION_ADDRESSES, RegionCommand, RegionPeer, RegionSecret};
use quorate_model::roster::Fingerprint;
use quorate_model::{Command, Extensible, SqlError};
use quorate_partition_map::{MapError, MapHandle};
use quorate_transport::enrolment::EnrolmentError;
use quorate_transport::region::RegionKey;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longer than a proposal at the other side.
const PAIR_DEADLINE: Duration = Duration::from_secs(15);
const HELLO_DEADLINE: Duration = Duration::from_secs(3);
/// The next node is asked too when one has not answered in this time.
const HEAD_START: Duration = Duration::from_millis(250);
const GREET_EVERY: Duration = Duration::from_secs(30);
/// Of a text from another cluster.
const MAX_TEXT_CHARS: usize = 300;

pub struct RegionLink {
    pub(super) map: MapHandle,
    directory: Arc<Directory>,
    own_ip: IpAddr,
    key: Mutex<Option<(RegionSecret, Arc<RegionKey>)>>,
}

enum CallFailure {
    Refused(String),
    /// With what each address did. The request may have been carried out.
    Unanswered(String),
}

fn sql_error(error: MapError) -> SqlError {
    match error {
        MapError::Refused(refusal) => refusal.into(),
        other => SqlError::unavailable(other.to_string()).hint("Repeat the statement."),
    }
}

fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(MAX_TEXT_CHARS).collect()
}

impl RegionLink {
    pub fn new(map: MapHandle, directory: Arc<Directory>, own_ip: IpAddr) -> Arc<RegionLink> {
        Arc::new(RegionLink { map, directory, own_ip, key: Mutex::default() })
    }

    pub(super) fn own_key(&self) -> Option<Arc<RegionKey>> {
        let (secret, mut loaded) = (self.map.last_known().regions.key.clone()?, self.key.lock());
        if loaded.as_ref().is_none_or(|(known, _)| *known != secret) {
            *loaded = RegionKey::load(&secret).ok().map(|key| (secret, Arc::new(key)));
        }
        loaded.as_ref().map(|(_, key)| key.clone())
    }

    /// The map's nodes, which are the same at every node, so that the other side records a change only if there is one.
    pub(super) fn introduction(&self, calls_you: &str) -> Option<Introduction> {
        let (map, mut known) = (self.map.last_known(), self.directory.addresses());
        let addresses = map
            .nodes
            .values()
            .map(|node| known.remove(&node.id).map_or(node.peer.clone(), |known| known.address));
        let (addresses, version) =
            (addresses.take(MAX_REGION_ADDRESSES).collect(), crate::VERSION.to_owned());
        Some(Introduction { cluster: map.cluster?, version, addresses, calls_you: calls_you.to_owned() })
    }

    /// This node's map shows the result, unless the leader was lost just then.
    pub(super) async fn propose(&self, command: RegionCommand) -> Result<(), MapError> {
        self.map.propose(Command::Region(command)).await?;
        let _ = self.map.read_barrier().await;
        Ok(())
    }

    async fn begin(&self, name: &str, invitation: Option<Invitation>) -> Result<Arc<RegionKey>, SqlError> {
        let key = RegionKey::generate().map_err(|error| SqlError::internal(error.to_string()))?;
        let begin =
            RegionCommand::Begin { name: name.to_owned(), key, invitation: invitation.map(Extensible) };
        self.propose(begin).await.map_err(sql_error)?;
        self.own_key()
            .ok_or_else(|| SqlError::unavailable("this node's map is behind").hint("Repeat the statement."))
    }

    /// Makes `token` the one with which the region `name` pairs.
    pub async fn invite(
        &self,
        name: &str,
        token: JoinToken,
        expires_ms: Option<u64>,
    ) -> Result<JoinToken, SqlError> {
        let key = self.begin(name, Some(Invitation { token: token.hash(), expires_ms })).await?;
        Ok(JoinToken { authority: key.hash, ..token })
    }

    /// This cluster's key is recorded first, so that the token still works if this is interrupted and repeated.
    pub async fn pair(&self, name: &str, token: &JoinToken) -> Result<(), SqlError> {
        if self.own_key().is_some_and(|own| own.hash == token.authority) {
            return Err(SqlError::invalid_value("the token is this cluster's own")
                .hint("Run the statement in the other cluster."));
        }
        self.begin(name, None).await?;
        let from =
            self.introduction(name).ok_or_else(|| SqlError::unavailable("the cluster has no id yet"))?;
        let addresses = Vec::from_iter(token.addresses.iter().map(ToString::to_string));
        let request = RegionRequest::Pair { secret: token.secret, from };
        match self.call(&addresses, token.authority, &request, PAIR_DEADLINE).await {
            Ok((Introduction { cluster, addresses, calls_you, .. }, _)) => {
                let peer =
                    Extensible(RegionPeer { cluster, key: token.authority, addresses, calls_us: calls_you });
                self.propose(RegionCommand::Complete { name: name.to_owned(), peer }).await.map_err(sql_error)
            }
            Err(CallFailure::Refused(why)) => {
                let _ = self.propose(RegionCommand::Drop(name.to_owned())).await;
                Err(SqlError::wrong_state(format!("the other cluster refuses: {why}"))
                    .hint("There, SHOW REGIONS tells its state, and CREATE REGION makes a new token."))
            }
            Err(CallFailure::Unanswered(why)) => {
                Err(SqlError::unavailable("no node of the other cluster answers")
                    .detail(why)
                    .hint("Their peer ports must be reachable from here by TCP. Then repeat the statement."))
            }
        }
    }

    /// Greets every paired region.
    pub async fn probe(&self) -> BTreeMap<String, RegionProbe> {
        let map = self.map.last_known();
        let greet = async |(name, peer): (&String, &RegionPeer)| {
            let request = RegionRequest::Hello(self.introduction(name)?);
            let probe = match self.call(&peer.addresses, peer.key, &request, HELLO_DEADLINE).await {
                Ok((theirs, took)) => {
                    self.learn_addresses(peer, theirs.addresses);
                    RegionProbe::Connected { version: printable(&theirs.version), took }
                }
                Err(CallFailure::Refused(why)) => RegionProbe::Refused(why),
                Err(CallFailure::Unanswered(why)) => RegionProbe::Unreachable(why),
            };
            Some((name.clone(), probe))
        };
        futures::future::join_all(map.regions.peers().map(greet)).await.into_iter().flatten().collect()
    }

    /// So the link outlasts the replacement of all nodes of both sides, one by one.
    pub async fn keep_addresses_current(self: Arc<Self>, is_leader: impl Fn() -> bool) {
        loop {
            sleep(GREET_EVERY).await;
            if is_leader() {
                self.probe().await;
            }
        }
    }

    /// Without a majority they are learnt again later.
    pub(super) fn learn_addresses(&self, peer: &RegionPeer, addresses: Vec<String>) {
        if peer.addresses != addresses {
            let (map, command) = (self.map.clone(), RegionCommand::SetAddresses { key: peer.key, addresses });
            tokio::spawn(async move { map.propose(Command::Region(command)).await });
        }
    }

    /// The first answer of any node, and the time that it took.
    async fn call(
        &self,
        addresses: &[String],
        theirs: Fingerprint,
        request: &RegionRequest,
        deadline: Duration,
    ) -> Result<(Introduction, Duration), CallFailure> {
        let key =
            self.own_key().ok_or_else(|| CallFailure::Unanswered("the region was dropped".to_owned()))?;
        let body = serde_json::to_vec(request).unwrap_or_default();
        let (key, body) = (&key, &body);
        let ask = |(to, turn): (&String, u32)| {
            let to = to.clone();
            async move {
                sleep(turn * HEAD_START).await;
                let (began, resolved) = (Instant::now(), address::resolve(&to, self.own_ip).await);
                let reply = async {
                    key.call(resolved.map_err(EnrolmentError::NotConnected)?, theirs, body, deadline).await
                };
                (to, reply.await, began.elapsed())
            }
        };
        let (mut answers, mut failures) =
            (FuturesUnordered::from_iter(addresses.iter().zip(0..).map(ask)), Vec::new());
        while let Some((to, reply, took)) = answers.next().await {
            let why = match reply.map(|bytes| serde_json::from_slice(&bytes)) {
                Ok(Ok(RegionResponse::Hello(theirs))) => return Ok((theirs, took)),
                Ok(Ok(RegionResponse::Refused(why))) => return Err(CallFailure::Refused(printable(&why))),
                Ok(Ok(RegionResponse::Unavailable(why))) => printable(&why),
                Ok(Err(_)) => "its answer cannot be read".to_owned(),
                Err(EnrolmentError::OtherAuthority) => {
                    "it is another cluster, or has dropped this region".to_owned()
                }
                Err(error) if error.to_string().contains("NoApplicationProtocol") => {
                    "it has no region".to_owned()
                }
                Err(error) => error.to_string(),
            };
            failures.push(format!("{to}: {why}"));
        }
        Err(CallFailure::Unanswered(failures.join("; ")))
    }
}
