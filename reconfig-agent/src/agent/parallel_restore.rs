//! Restores a secondary from the archive beside its primary, instead of copying the primary afterwards.

use super::Agent;
use super::replica::LocalReplica;
use super::work_needs;
use crate::instance::{ArchivedCopy, Instance, InstanceError};
use quorate_model::settings::COPY_RATE;
use quorate_model::{Database, PartitionMap, SettingOwner};
use quorate_tasks::{WorkTicket, waiting};
use std::sync::Arc;

/// Whether an operator has set a rate for the database's copies.
pub(super) fn has_copy_rate(map: &PartitionMap, database: &Database) -> bool {
    map.setting(SettingOwner::Database(database), &COPY_RATE).source.is_some()
}

/// The database's record, while it is being created with this replica.
fn creating<'a>(map: &'a PartitionMap, replica: &LocalReplica) -> Option<&'a Database> {
    let is_wanted = |d: &&Database| d.is_creating() && d.replicas.contains_key(&replica.id);
    map.databases.get(&replica.database).filter(is_wanted)
}

impl Agent {
    /// Restores this secondary from the archive. Returns the database's record with the primary that it has caught up
    /// with, or `None` if it must copy the primary instead.
    pub(super) async fn restore_secondary(&self, replica: &LocalReplica) -> Option<Database> {
        let instance = replica.instance.real()?;
        let copy = self.archive_for_secondary(replica)?;
        let (place, _) = self.wait_for_place(replica, work_needs::to_restore_secondary).await?;
        replica.downstream.cut().await;
        let restore = Box::pin(self.replay_and_follow(replica, instance, copy.as_ref(), place));
        let mut maps = self.0.watch.clone();
        let restored = tokio::select! {
            biased;
            restored = self.recording_progress(replica, restore) => restored,
            () = self.0.stop.cancelled() => Ok(None),
            _ = maps.wait_for(|map| creating(map, replica).is_none()) => Ok(None),
        };
        let restored = restored.unwrap_or_else(|error| {
            tracing::warn!(database = %replica.database, replica = %replica.id, %error, "the secondary could not be restored from the archive, and will copy the primary");
            replica.state().has_failed_restore = true;
            None
        });
        if restored.is_none() {
            replica.downstream.cut().await;
        }
        restored
    }

    fn archive_for_secondary(&self, replica: &LocalReplica) -> Option<Arc<dyn ArchivedCopy>> {
        if replica.state().has_failed_restore {
            return None;
        }
        let map = self.map();
        let database = creating(&map, replica).filter(|database| database.current.primary != replica.id)?;
        // Only a copy of the primary keeps to a rate.
        let order = map.backups.restores.get(&database.id).filter(|_| !has_copy_rate(&map, database))?;
        self.0.restorer.get()?.copy_for_secondary(order)
    }

    async fn replay_and_follow(
        &self,
        replica: &LocalReplica,
        instance: &Instance,
        copy: &dyn ArchivedCopy,
        place: WorkTicket,
    ) -> Result<Option<Database>, InstanceError> {
        tracing::info!(database = %replica.database, replica = %replica.id, "restoring a secondary from the archive");
        let standby = instance.restore_as_standby(copy).await?;
        // Otherwise two nodes could deadlock, each holding the place that the other's primary is queued for.
        drop(place);
        let mut maps = self.0.watch.clone();
        let with_first_primary = |map: &PartitionMap| {
            creating(map, replica).filter(|database| work_needs::has_first_primary(map, database)).cloned()
        };
        let is_ready = async {
            with_first_primary(&*maps.wait_for(|map| with_first_primary(map).is_some()).await.ok()?)
        };
        let Some(database) = waiting("the creation of the primary", is_ready).await else { return Ok(None) };
        let caught_up = self.with_primary(replica, &database, false, standby.catch_up()).await;
        Ok(caught_up.transpose()?.map(|()| database))
    }
}
