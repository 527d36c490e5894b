//! The persistent state: log, vote and last snapshot, in one redb file.
//!
//! Everything is also in memory, so reads never wait for the disk; snapshots keep the log short. The
//! [`writer`] thread commits all queued writes in one transaction. After a failed write, [`Store::reopen`]
//! rewrites the file from memory.
//!
//! ```text
//! log:  index u64 -> entry (postcard)
//! meta: "format" "node" "vote" "committed" "purged" "snapshot" "snapshot-meta" "life" "lives"
//!       "cluster" -> value (postcard)
//! ```

mod contents;
mod damage;
mod disk;
mod error;
mod flush_times;
mod log;
mod machine;
mod memory;
mod recovery;
mod redb2;
mod reserve;
mod writer;

pub(crate) use error::DiskError;
pub(crate) use log::LogStore;
pub(crate) use machine::{MapStateMachine, PublishedMap};
pub use memory::MemoryDisk;

use crate::rollback::{DurableMark, KnownVoters, StoreSummary};
use crate::state::MapState;
use crate::types::{NO_LEADER, Types};
use contents::{Log, StoreContents};
use disk::MapFile;
use machine::CurrentSnapshot;
use quorate_model::{NodeId, PartitionMap};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use writer::StoreWriter;

/// Raft on this store.
pub(crate) type Raft = openraft::Raft<Types, MapStateMachine>;

/// Where a node's copy is kept.
#[derive(Clone)]
pub(crate) enum StoreLocation {
    File(PathBuf),
    /// Requires a Tokio runtime.
    Memory(MemoryDisk),
}

/// An open store. Raft owns its state machine.
#[derive(Clone)]
pub(crate) struct Store {
    place: StoreLocation,
    node: NodeId,
    pub(crate) log: LogStore,
    snapshot: CurrentSnapshot,
}

impl Store {
    /// Opens or creates the store.
    pub(crate) async fn open(
        place: StoreLocation,
        node: NodeId,
        shown: PublishedMap,
    ) -> Result<(Store, MapStateMachine), DiskError> {
        let (writer, loaded) = match &place {
            StoreLocation::Memory(disk) => (StoreWriter::start_in_memory(disk.clone()), disk.load()),
            StoreLocation::File(path) => {
                let path = path.clone();
                let (disk, loaded) = blocking(move || {
                    if let Some(directory) = path.parent() {
                        std::fs::create_dir_all(directory)?;
                        // The map holds every tenant's verifier. A read-only disk is reported by what follows.
                        let _ = std::fs::set_permissions(directory, PermissionsExt::from_mode(0o700));
                    }
                    MapFile::open(&path, node)
                })
                .await?;
                (StoreWriter::start(disk)?, loaded)
            }
        };
        Store::assemble(place, node, writer, loaded, shown)
    }

    pub(crate) async fn summary(&self) -> StoreSummary {
        let loaded = self.loaded().await;
        let durable = DurableMark {
            vote: loaded.log.vote.map_or(NO_LEADER, |vote| vote.leader_id),
            last: loaded.last(),
        };
        StoreSummary { incarnation: loaded.log.incarnation, is_empty: loaded.is_empty(), durable }
    }

    /// Whether entries were purged that no snapshot covers, as release 0.1 could leave it.
    pub(crate) async fn has_gap(&self) -> bool {
        let loaded = self.loaded().await;
        let held = loaded.snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
        loaded.log.purged.map(|id| id.index) > held.map(|id| id.index)
    }

    pub(crate) async fn voters(&self) -> KnownVoters {
        let loaded = self.loaded().await;
        let as_of = loaded.last();
        let of_snapshot = loaded.snapshot.map(|s| s.meta.last_membership.membership.configs);
        KnownVoters { as_of, configs: self.log.voter_configs().or(of_snapshot).unwrap_or_default() }
    }

    /// The map as of the last entry that this store knows to be committed.
    pub(crate) async fn stored_map(&self) -> Arc<PartitionMap> {
        let contents = self.loaded().await;
        contents.state_at(contents.log.committed).unwrap_or_default().map
    }

    async fn loaded(&self) -> StoreContents {
        StoreContents { log: self.log.contents(), snapshot: self.snapshot.lock().await.clone() }
    }

    /// Rewrites the store from memory into a new file. That is safe: memory holds only what was due to be
    /// written, and no failed write was acknowledged.
    pub(crate) async fn reopen(&self, shown: PublishedMap) -> Result<(Store, MapStateMachine), DiskError> {
        // Close first, so that later writes fail instead of being lost.
        self.log.close().await;
        self.rewrite(self.loaded().await, shown).await
    }

    /// Discards Raft's state. Keeps the cluster's id and the incarnations that peers announced.
    pub(crate) async fn reset(&self, shown: PublishedMap) -> Result<(Store, MapStateMachine), DiskError> {
        self.log.close().await;
        let Log { peer_incarnations, cluster, .. } = self.loaded().await.log;
        let loaded =
            StoreContents { log: Log { peer_incarnations, cluster, ..Log::default() }, snapshot: None };
        self.rewrite(loaded, shown).await
    }

    async fn rewrite(
        &self,
        loaded: StoreContents,
        shown: PublishedMap,
    ) -> Result<(Store, MapStateMachine), DiskError> {
        let writer = match &self.place {
            StoreLocation::Memory(disk) => {
                disk.rewrite(&loaded).await?;
                StoreWriter::start_in_memory(disk.clone())
            }
            StoreLocation::File(path) => {
                let (path, node, contents) = (path.clone(), self.node, loaded.clone());
                StoreWriter::start(blocking(move || MapFile::rewrite(&path, node, &contents)).await?)?
            }
        };
        Store::assemble(self.place.clone(), self.node, writer, loaded, shown)
    }

    fn assemble(
        place: StoreLocation,
        node: NodeId,
        writer: StoreWriter,
        loaded: StoreContents,
        shown: PublishedMap,
    ) -> Result<(Store, MapStateMachine), DiskError> {
        let state = match &loaded.snapshot {
            Some(snapshot) => MapState::decode(&snapshot.data).map_err(DiskError::Content)?,
            None => MapState::default(),
        };
        let log = LogStore::new(writer.clone(), loaded.log);
        let snapshot = CurrentSnapshot::new(loaded.snapshot.into());
        let machine = MapStateMachine::new(writer, state, snapshot.clone(), node, shown);
        Ok((Store { place, node, log, snapshot }, machine))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DiskError> + Send + 'static,
) -> Result<T, DiskError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|e| Err(DiskError::Content(e.to_string())))
}
