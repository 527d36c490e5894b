//! Pairs two clusters, and keeps each one's addresses current at the other.

use crate::link::{ADVERTISE_FACT, CallFailure, QUICK, RegionLink};
use crate::wire::RegionRefusal::{Refused, Unavailable};
use crate::wire::{GreetRegion, Introduction, PairRegions, RegionRefusal, printable};
use quorate_clock::unix_ms;
use quorate_config::address::{DEFAULT_PEER_PORT, HostPort};
use quorate_config::token::JoinToken;
use quorate_model::regions::{Invitation, MAX_REGION_ADDRESSES, RegionCommand, RegionPeer};
use quorate_model::roster::Fingerprint;
use quorate_model::{Command, Extensible, SqlError};
use quorate_partition_map::MapError;
use quorate_tasks::spawn_once;
use quorate_transport::region::RegionKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Longer than a proposal at the other side.
const PAIR_DEADLINE: Duration = Duration::from_secs(15);
const BARRIER_LIMIT: Duration = Duration::from_secs(2);
pub const NO_MAJORITY: &str = "it has no majority";

#[derive(Clone, Debug)]
pub enum RegionProbe {
    Connected { version: String, took: Duration },
    Refused(String),
    Unreachable(String),
}

pub fn sql_error(error: MapError) -> SqlError {
    match error {
        MapError::Refused(refusal) => refusal.into(),
        other => SqlError::unavailable(other.to_string()).hint("Repeat the statement."),
    }
}

impl RegionLink {
    /// The map's nodes, which are the same at every node, so that the other side records a change only if there is one.
    fn introduction(&self, calls_you: &str) -> Option<Introduction> {
        let (map, mut known) = (self.known(), (self.addresses)());
        let addresses = map.nodes.values().map(|node| match map.node_fact(node.id, ADVERTISE_FACT) {
            Some(address) => address.to_owned(),
            None => known.remove(&node.id).unwrap_or(node.peer.clone()),
        });
        let (addresses, version) =
            (addresses.take(MAX_REGION_ADDRESSES).collect(), env!("CARGO_PKG_VERSION").to_owned());
        Some(Introduction { cluster: map.cluster?, version, addresses, calls_you: calls_you.to_owned() })
    }

    /// This node's map shows the result, unless the leader was lost just then.
    pub async fn propose(&self, command: Command) -> Result<(), MapError> {
        self.map.propose(command).await?;
        self.catches_up().await;
        Ok(())
    }

    pub async fn catches_up(&self) -> bool {
        matches!(tokio::time::timeout(BARRIER_LIMIT, self.map.read_barrier()).await, Ok(Ok(())))
    }

    /// A recent time of which this node's map has every change. Thousands of callers share one barrier.
    pub(crate) async fn map_current_at(&self) -> Option<u64> {
        const RECENT_MS: u64 = 250;
        let asked_ms = quorate_clock::unix_ms();
        let mut current_ms = tokio::time::timeout(BARRIER_LIMIT, self.map_current_ms.lock()).await.ok()?;
        let now_ms = quorate_clock::unix_ms();
        if !(asked_ms - RECENT_MS..=now_ms).contains(&*current_ms) {
            *current_ms = self.catches_up().await.then_some(now_ms)?;
        }
        Some(*current_ms)
    }

    async fn begin(&self, name: &str, invitation: Option<Invitation>) -> Result<Arc<RegionKey>, SqlError> {
        // A cluster gets its id in its first moments.
        let mut watch = self.map.watch();
        let _ = tokio::time::timeout(QUICK, watch.wait_for(|map| map.cluster.is_some())).await.is_ok();
        let key = RegionKey::generate().map_err(|error| SqlError::internal(error.to_string()))?;
        let begin =
            RegionCommand::Begin { name: name.to_owned(), key, invitation: invitation.map(Extensible) };
        self.propose(Command::Region(begin)).await.map_err(sql_error)?;
        self.own_key()
            .ok_or_else(|| SqlError::unavailable("this node's map is behind").hint("Repeat the statement."))
    }

    /// Makes `token` the one with which the region `name` pairs.
    pub async fn invite(
        &self,
        name: &str,
        mut token: JoinToken,
        expires_ms: Option<u64>,
    ) -> Result<JoinToken, SqlError> {
        token.authority = self.begin(name, Some(Invitation { token: token.hash(), expires_ms })).await?.hash;
        let map = self.known();
        let public = map.nodes.keys().filter_map(|node| {
            HostPort::parse(map.node_fact(*node, ADVERTISE_FACT)?, DEFAULT_PEER_PORT).ok()
        });
        let public = Vec::from_iter(public.take(token.addresses.len()));
        Ok(if public.is_empty() { token } else { JoinToken { addresses: public, ..token } })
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
        let peer = RegionPeer { key: token.authority, addresses, ..RegionPeer::default() };
        match self.ask_peer(&peer, PairRegions { secret: token.secret, from }, PAIR_DEADLINE).await {
            Ok(Introduction { cluster, addresses, calls_you, .. }) => {
                let peer =
                    Extensible(RegionPeer { cluster, key: token.authority, addresses, calls_us: calls_you });
                self.propose(Command::Region(RegionCommand::Complete { name: name.to_owned(), peer }))
                    .await
                    .map_err(sql_error)
            }
            Err(CallFailure::Refused(why)) => {
                let _ = self.propose(Command::Region(RegionCommand::Drop(name.to_owned()))).await;
                Err(SqlError::wrong_state(format!("the other cluster refuses: {why}"))
                    .hint("There, SHOW REGIONS tells its state, and CREATE REGION makes a new token."))
            }
            Err(CallFailure::Unanswered(why) | CallFailure::Later(why)) => {
                Err(SqlError::unavailable("no node of the other cluster answers")
                    .detail(why)
                    .hint("Their peer ports must be reachable from here by TCP. Then repeat the statement."))
            }
        }
    }

    /// Greets every paired region. So the link outlasts the replacement of all nodes of both sides, one by one.
    pub async fn probe(&self) -> BTreeMap<String, RegionProbe> {
        let map = self.known();
        let greet = |(name, peer): (&String, &RegionPeer)| {
            let (name, peer) = (name.clone(), peer.clone());
            async move {
                let request = GreetRegion(self.introduction(&name)?);
                let began = Instant::now();
                let probe = match self.ask_peer(&peer, request, QUICK).await {
                    Ok(theirs) => {
                        self.learn_addresses(&peer, theirs.addresses);
                        RegionProbe::Connected { version: printable(&theirs.version), took: began.elapsed() }
                    }
                    Err(CallFailure::Refused(why)) => RegionProbe::Refused(why),
                    Err(CallFailure::Unanswered(why) | CallFailure::Later(why)) => {
                        RegionProbe::Unreachable(why)
                    }
                };
                Some((name, probe))
            }
        };
        futures::future::join_all(Vec::from_iter(map.regions.peers().map(greet)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Without a majority they are learnt again later.
    fn learn_addresses(&self, peer: &RegionPeer, addresses: Vec<String>) {
        if peer.addresses != addresses {
            let (map, command) = (self.map.clone(), RegionCommand::SetAddresses { key: peer.key, addresses });
            spawn_once("geo.record_addresses", async move { map.propose(Command::Region(command)).await });
        }
    }

    pub async fn accept(
        &self,
        key: Fingerprint,
        token: Fingerprint,
        from: Introduction,
    ) -> Result<Introduction, RegionRefusal> {
        // Only a valid token leads to a proposal.
        let invited = || self.known().regions.invited(&token, &key, unix_ms()).cloned();
        if invited().is_err() && !self.catches_up().await {
            return Err(Unavailable(NO_MAJORITY.to_owned()));
        }
        let name = match invited() {
            Ok(name) => name,
            Err(why) => return Err(Refused(why.to_owned())),
        };
        let peer =
            RegionPeer { cluster: from.cluster, key, addresses: from.addresses, calls_us: from.calls_you };
        match self
            .propose(Command::Region(RegionCommand::Accept {
                token,
                peer: Extensible(peer),
                now_ms: unix_ms(),
            }))
            .await
        {
            Ok(()) => {
                tracing::info!(region = name, cluster = %from.cluster, "paired with another region");
                self.hello(&name)
            }
            Err(MapError::Refused(why)) => Err(Refused(why.to_string())),
            Err(error) => Err(Unavailable(error.to_string())),
        }
    }

    /// The region that has this key. One that is known is answered without a majority too.
    pub async fn region_of(&self, key: &Fingerprint) -> Result<String, RegionRefusal> {
        let name = || self.known().regions.with_key(key).map(|(name, _)| name.clone());
        if name().is_none() && !self.catches_up().await {
            return Err(Unavailable(NO_MAJORITY.to_owned()));
        }
        name().ok_or_else(|| Refused("it is not paired with this cluster".to_owned()))
    }

    pub fn greet(&self, region: &str, from: Introduction) -> Result<Introduction, RegionRefusal> {
        if let Some((_, peer)) = self.known().regions.peers().find(|(name, _)| *name == region) {
            self.learn_addresses(peer, from.addresses);
        }
        self.hello(region)
    }

    fn hello(&self, name: &str) -> Result<Introduction, RegionRefusal> {
        self.introduction(name).ok_or_else(|| Unavailable("it is starting".to_owned()))
    }
}
