//! Answers the calls of other regions.

use super::link::RegionLink;
use super::wire::{Introduction, RegionRequest, RegionResponse};
use RegionResponse::{Refused, Unavailable};
use bytes::Bytes;
use quorate_clock::unix_ms;
use quorate_model::Extensible;
use quorate_model::regions::{RegionCommand, RegionPeer};
use quorate_model::roster::Fingerprint;
use quorate_partition_map::MapError;
use quorate_transport::certificate::fingerprint;
use quorate_transport::region::{RegionHandler, RegionKey};
use std::sync::Arc;
use std::time::Duration;

const BARRIER_LIMIT: Duration = Duration::from_secs(2);

#[async_trait::async_trait]
impl RegionHandler for RegionLink {
    fn key(&self) -> Option<Arc<RegionKey>> {
        self.own_key()
    }

    async fn call(&self, caller: Fingerprint, body: Bytes) -> Bytes {
        let response = match serde_json::from_slice(&body) {
            Ok(RegionRequest::Pair { secret, from }) => self.accept(caller, fingerprint(&secret), from).await,
            Ok(RegionRequest::Hello(from)) => self.greet(caller, from).await,
            Err(_) => Refused(format!("release {} does not know this call", quorate_model::Release::CURRENT)),
        };
        serde_json::to_vec(&response).unwrap_or_default().into()
    }
}

impl RegionLink {
    async fn accept(&self, key: Fingerprint, token: Fingerprint, from: Introduction) -> RegionResponse {
        // Only a valid token leads to a proposal.
        let invited = || self.map.last_known().regions.invited(&token, &key, unix_ms()).cloned();
        if invited().is_err() && !self.catches_up().await {
            return Unavailable("it has no majority".to_owned());
        }
        let name = match invited() {
            Ok(name) => name,
            Err(why) => return Refused(why.to_owned()),
        };
        let peer =
            RegionPeer { cluster: from.cluster, key, addresses: from.addresses, calls_us: from.calls_you };
        match self.propose(RegionCommand::Accept { token, peer: Extensible(peer), now_ms: unix_ms() }).await {
            Ok(()) => {
                tracing::info!(region = name, cluster = %from.cluster, "paired with another region");
                self.hello(&name)
            }
            Err(MapError::Refused(why)) => Refused(why.to_string()),
            Err(error) => Unavailable(error.to_string()),
        }
    }

    /// A known region is answered without a majority too.
    async fn greet(&self, key: Fingerprint, from: Introduction) -> RegionResponse {
        if self.map.last_known().regions.with_key(&key).is_none() && !self.catches_up().await {
            return Unavailable("it has no majority".to_owned());
        }
        let map = self.map.last_known();
        let Some((name, peer)) = map.regions.with_key(&key) else {
            return Refused("it is not paired with this cluster".to_owned());
        };
        self.learn_addresses(peer, from.addresses);
        self.hello(name)
    }

    fn hello(&self, name: &str) -> RegionResponse {
        self.introduction(name)
            .map_or_else(|| Unavailable("it is starting".to_owned()), RegionResponse::Hello)
    }

    async fn catches_up(&self) -> bool {
        matches!(tokio::time::timeout(BARRIER_LIMIT, self.map.read_barrier()).await, Ok(Ok(_)))
    }
}
