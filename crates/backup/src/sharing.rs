//! What another region needs of this one's archives, and this one of a store of the other.

use crate::Backups;
use crate::context::StoreLane;
use quorate_archive::archive::branch_name;
use quorate_archive::error::ArchiveResult;
use quorate_archive::keys::Keyring;
use quorate_archive::store::ArchiveStore;
use quorate_model::disk::replica_disk;
use quorate_model::{Database, PartitionMap};
use std::sync::Arc;

/// The branch that a database writes.
pub struct SharedArchive {
    pub store: Arc<ArchiveStore>,
    pub folder: String,
    pub branch: String,
    /// Of the branch, below the store's address.
    pub path: String,
}

impl Backups {
    /// `None` while the database has no archive, or one that may hold WAL that a forced failover has lost.
    pub fn shared_archive(
        &self,
        map: &PartitionMap,
        database: &Database,
    ) -> ArchiveResult<Option<SharedArchive>> {
        let Some(record) = map.backups.written(database.id).filter(|record| record.takes_wal()) else {
            return Ok(None);
        };
        let (store, branch) =
            (self.store(&record.place.address)?, branch_name(database.epoch.data_loss, record.unique));
        let path = self.0.archive_at(&record.place, StoreLane::Urgent)?.path(&branch);
        Ok(Some(SharedArchive { store, folder: record.place.folder.clone(), branch, path }))
    }

    pub fn archive_keys(&self, map: &PartitionMap, database: &Database) -> ArchiveResult<Option<Keyring>> {
        map.backups.written(database.id).map_or(Ok(None), |record| self.0.keys_of(&record.place))
    }

    pub fn store(&self, address: &str) -> ArchiveResult<Arc<ArchiveStore>> {
        self.0.store(address, StoreLane::Urgent)
    }

    /// What a new replica may take of this node's disk, if that is known.
    pub fn free_bytes(&self, reserve_percent: u64) -> Option<u64> {
        let disks = self.0.parts.disks.reports();
        let disk = replica_disk(&disks).filter(|disk| disk.total_bytes > 0)?;
        Some(disk.free_bytes.saturating_sub(disk.total_bytes / 100 * reserve_percent))
    }
}
