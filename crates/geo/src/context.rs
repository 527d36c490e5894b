//! What the parts of this crate share.

use crate::link::RegionLink;
use crate::state::{KnownCopies, ReceivedWal};
use crate::wire::{ArchiveOffer, HeldWal};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_backup::Backups;
use quorate_fleet::Observations;
use quorate_model::regions::news::GeoCommand;
use quorate_model::usage::UsageCounter;
use quorate_model::{Command, Database, DatabaseId, Epoch, PartitionMap, ReplicaId, ServerId};
use quorate_partition_map::MapError;
use quorate_pg_files::wal::Segments;
use quorate_proxy::{ServerAgent, SessionControl};
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::coordinator::failpoint;
use quorate_tasks::spawn_once;
use quorate_transport::Peers;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;

pub type ObserveFleet = Box<dyn Fn(Arc<PartitionMap>) -> BoxFuture<'static, Observations> + Send + Sync>;

pub struct GeoParts {
    pub peers: Arc<Peers>,
    pub agent: Agent,
    pub backups: Backups,
    pub sessions: SessionControl,
    /// For the statements of tenants whose server this region owns.
    pub tenancy: Arc<dyn ServerAgent>,
    /// Asks the nodes for their load.
    pub observe: ObserveFleet,
    pub count: Box<dyn Fn(ServerId, UsageCounter, u64) + Send + Sync>,
}

pub struct GeoNode {
    pub link: Arc<RegionLink>,
    pub parts: GeoParts,
    /// That of archives, so that WAL delays neither commits nor the control plane.
    pub runtime: Handle,
    pub sent: Mutex<BTreeMap<DatabaseId, Arc<SentDatabase>>>,
    /// By the record's epoch too, because a replica follows anew after a time as the owner's.
    pub following: Mutex<BTreeMap<(ReplicaId, Epoch), Arc<FollowingReplica>>>,
    ids: Mutex<BTreeMap<String, DatabaseId>>,
}

/// A database whose WAL this node sends.
#[derive(Default)]
pub struct SentDatabase {
    pub copies: Mutex<KnownCopies>,
    pub segments: OnceCell<Segments>,
    /// With when it was taken. The copies share it.
    pub sample: tokio::sync::Mutex<Option<(Instant, Epoch, HeldWal)>>,
}

#[derive(Default)]
pub struct FollowingReplica {
    pub wal: Mutex<ReceivedWal>,
    pub flushed: Notify,
    /// The last one, for the time when the link is down. Its keys are never stored here.
    pub offer: Mutex<Option<(Instant, ArchiveOffer)>>,
}

pub fn monotonic_ms() -> u64 {
    quorate_clock::boot_now() / 1_000_000
}

impl GeoNode {
    pub fn new(link: Arc<RegionLink>, parts: GeoParts) -> GeoNode {
        let ([(_, runtime), _], (sent, following, ids)) = (parts.backups.runtimes(), Default::default());
        GeoNode { link, parts, runtime, sent, following, ids }
    }

    pub fn map(&self) -> Arc<PartitionMap> {
        self.link.known()
    }

    /// Whether this node would have heard of an outage of its region.
    pub fn is_confirmed(&self) -> bool {
        quorate_clock::boot_now() < self.parts.agent.region_confirmed_until()
    }

    /// `step` names its failpoints. It has a task of its own, because its effect may end the caller's.
    pub async fn propose(&self, step: &'static str, command: GeoCommand) -> Result<(), MapError> {
        let link = self.link.clone();
        let proposal = spawn_once("geo.propose", async move {
            failpoint::hit("geo", "before", step);
            link.propose(Command::Geo(command)).await.inspect(|()| failpoint::hit("geo", "after", step))
        });
        proposal.await.unwrap_or(Err(MapError::Stopped))
    }

    /// The database with this id among those that are shared with `region`.
    pub fn find<'m>(&self, map: &'m PartitionMap, region: &str, id: &str) -> Option<&'m Database> {
        let is_meant = |database: &&Database| {
            map.geo_of(database).is_some_and(|geo| geo.region == region && !geo.is_ending)
                && map.geo_id(database) == id
        };
        let known = self.ids.lock().get(id).and_then(|known| map.databases.get(known));
        known.filter(is_meant).or_else(|| {
            let found = map.databases.values().find(is_meant)?;
            self.ids.lock().insert(id.to_owned(), found.id);
            Some(found)
        })
    }

    pub fn replica_state(&self, database: &Database, replica: ReplicaId) -> Arc<FollowingReplica> {
        self.following.lock().entry((replica, database.epoch)).or_default().clone()
    }

    /// Drops what the map no longer has.
    pub fn forget(&self, map: &PartitionMap) {
        let shared =
            |id: &DatabaseId| map.databases.get(id).filter(|database| map.geo_of(database).is_some());
        self.ids.lock().retain(|_, id| shared(id).is_some());
        self.sent.lock().retain(|id, _| {
            shared(id).is_some_and(|of| of.node_of(of.current.primary) == Some(self.link.node))
        });
        let here = map.databases.on_node(self.link.node).filter(|database| database.is_following());
        let here =
            BTreeMap::from_iter(here.flat_map(|of| of.replicas.keys().map(|replica| (*replica, of.epoch))));
        self.following.lock().retain(|(replica, epoch), _| here.get(replica) == Some(epoch));
    }
}
