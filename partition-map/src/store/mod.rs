//! What survives a restart: the log, the vote, and the last snapshot, in one redb file.
//!
//! Everything is in memory too (the log is short: it is purged behind snapshots), so that reading never waits
//! for a disk. A thread of its own writes: [`writer`] takes whatever has queued up and commits it in one
//! transaction, in two phases. When a write has failed, all of it is written anew from memory ([`Store::reopen`]).
//!
//! ```text
//! log:  index u64 -> entry (postcard)
//! meta: "format" "node" "vote" "committed" "purged" "snapshot" "snapshot-meta" "life" "lives"
//!       "cluster" -> value (postcard)
//! ```

mod disk;
mod legacy;
mod log;
mod machine;
mod memory;
mod reserve;
mod writer;

pub(crate) use disk::DiskError;
pub(crate) use log::LogStore;
pub(crate) use machine::{Machine, Shown};
pub use memory::MemoryDisk;

use crate::entrance::{KnownVoters, Own};
use crate::rollback::DurableMark;
use crate::state::MapState;
use disk::{Disk, Loaded, Log};
use machine::{Current, Kept};
use quorate_model::NodeId;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use writer::Writer;

/// Where a node's copy is kept.
#[derive(Clone)]
pub(crate) enum Place {
    File(PathBuf),
    /// Only on a runtime.
    Memory(MemoryDisk),
}

/// An open copy: the part that stays here, while Raft has the rest.
pub(crate) struct Store {
    place: Place,
    node: NodeId,
    pub(crate) log: LogStore,
    snapshot: Current,
}

impl Store {
    /// Opens what there is, or makes it.
    pub(crate) async fn open(
        place: Place,
        node: NodeId,
        shown: Shown,
    ) -> Result<(Store, Machine), DiskError> {
        let (writer, loaded) = match &place {
            Place::Memory(disk) => (Writer::start_in_memory(disk.clone()), disk.load()),
            Place::File(path) => {
                let path = path.clone();
                let (disk, loaded) = blocking(move || {
                    if let Some(directory) = path.parent() {
                        std::fs::create_dir_all(directory)?;
                    }
                    Disk::open(&path, node)
                })
                .await?;
                (Writer::start(disk)?, loaded)
            }
        };
        Store::assemble(place, node, writer, loaded, shown)
    }

    /// What this copy has of itself.
    pub(crate) async fn own(&self) -> Own {
        let loaded = self.loaded().await;
        let durable =
            DurableMark { vote: loaded.log.vote.unwrap_or_default().leader_id, last: loaded.last() };
        Own { life: loaded.log.life, is_empty: loaded.is_empty(), durable }
    }

    /// Whether entries are gone from the log of which no snapshot holds what came of them, as Quorate 0.1 could leave it.
    pub(crate) async fn has_gap(&self) -> bool {
        let loaded = self.loaded().await;
        let held = loaded.snapshot.and_then(|snapshot| snapshot.meta.last_log_id);
        loaded.log.purged.map(|id| id.index) > held.map(|id| id.index)
    }

    /// The voters that it knows of.
    pub(crate) async fn voters(&self) -> KnownVoters {
        let loaded = self.loaded().await;
        let as_of = loaded.last();
        let of_snapshot =
            loaded.snapshot.map(|s| s.meta.last_membership.membership().get_joint_config().clone());
        KnownVoters { as_of, configs: self.log.voter_configs().or(of_snapshot).unwrap_or_default() }
    }

    async fn loaded(&self) -> Loaded {
        Loaded { log: self.log.contents(), snapshot: self.snapshot.lock().await.clone() }
    }

    /// Writes all that this copy holds to a new file, and goes on with that. Everything in memory was to be written, in
    /// this order; nothing that failed to be was acknowledged to anybody.
    pub(crate) async fn reopen(&self, shown: Shown) -> Result<(Store, Machine), DiskError> {
        // Closed first: what is written after that is refused, and not forgotten.
        self.log.close().await;
        self.write_anew(self.loaded().await, shown).await
    }

    /// Forgets the map, and keeps what others rely on this node to remember of them.
    pub(crate) async fn begin_anew(&self, shown: Shown) -> Result<(Store, Machine), DiskError> {
        self.log.close().await;
        let Log { lives, cluster, .. } = self.loaded().await.log;
        let loaded = Loaded { log: Log { lives, cluster, ..Log::default() }, snapshot: None };
        self.write_anew(loaded, shown).await
    }

    async fn write_anew(&self, loaded: Loaded, shown: Shown) -> Result<(Store, Machine), DiskError> {
        let writer = match &self.place {
            Place::Memory(disk) => {
                disk.write_anew(&loaded).await?;
                Writer::start_in_memory(disk.clone())
            }
            Place::File(path) => {
                let (path, node, contents) = (path.clone(), self.node, loaded.clone());
                Writer::start(blocking(move || Disk::write_anew(&path, node, &contents)).await?)?
            }
        };
        Store::assemble(self.place.clone(), self.node, writer, loaded, shown)
    }

    fn assemble(
        place: Place,
        node: NodeId,
        writer: Writer,
        loaded: Loaded,
        shown: Shown,
    ) -> Result<(Store, Machine), DiskError> {
        let state = match &loaded.snapshot {
            Some(snapshot) => MapState::decode(&snapshot.data).map_err(DiskError::Content)?,
            None => MapState::default(),
        };
        let held = loaded.snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
        let (kept, durable) = watch::channel(Kept { until: held.map(|id| id.index), receiving: false });
        let log = LogStore::new(writer.clone(), loaded.log, durable);
        let snapshot = Current::new(loaded.snapshot.into());
        let machine = Machine::new(writer, state, snapshot.clone(), Arc::new(kept), node, shown);
        Ok((Store { place, node, log, snapshot }, machine))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DiskError> + Send + 'static,
) -> Result<T, DiskError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|e| Err(DiskError::Content(e.to_string())))
}
