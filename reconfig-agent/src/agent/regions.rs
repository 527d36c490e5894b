//! The agent's part for databases that two regions hold.

use super::replica::LocalReplica;
use super::{Agent, BootTime};
use crate::instance::{InstanceError, RegionSeeder};
use quorate_model::{Database, PartitionMap, ReplicaId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Agent {
    /// Replicas that follow another region wait for this call.
    pub fn seed_by(&self, seeder: Arc<dyn RegionSeeder>) {
        let _ = self.0.seeder.set(seeder);
    }

    pub(super) async fn seed_from_region(&self, replica: &LocalReplica) -> Result<(), InstanceError> {
        let starting = || InstanceError::SourceNotReady("this node is starting".to_owned());
        let (instance, seeder) = replica.instance.real().zip(self.0.seeder.get()).ok_or_else(starting)?;
        tracing::info!(database = %replica.database, replica = %replica.id, "seeding from the other region's archive");
        quorate_tasks::waiting("a copy from the other region", instance.seed_by(seeder.as_ref())).await
    }

    /// Whether the WAL that a following replica needs next is gone.
    pub fn set_stranded(&self, replica: ReplicaId, is_stranded: bool) {
        self.replica(replica).inspect(|replica| replica.state().is_stranded = is_stranded);
    }

    /// Until then, this node would have heard of an outage of its region.
    pub fn region_confirmed_until(&self) -> BootTime {
        self.0.region_confirmed_until.load(Ordering::SeqCst)
    }

    pub fn confirm_region(&self, until: BootTime) {
        self.0.region_confirmed_until.fetch_max(until, Ordering::SeqCst);
    }

    /// Until when a primary may release results, as far as the other region is concerned (safety:returns-closed).
    pub(super) fn may_serve_until(&self, map: &PartitionMap, database: &Database) -> BootTime {
        match map.geo_of(database) {
            Some(geo) if geo.is_closed() => 0,
            Some(geo) if !geo.is_ending => self.region_confirmed_until(),
            _ => BootTime::MAX,
        }
    }
}
