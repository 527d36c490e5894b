//! A simulated disk. It outlives its node, takes time to flush, and loses unflushed writes.

use super::contents::{DiskWrite, StoreContents, StoredEntry, decode};
use super::error::DiskError;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Returns the duration of the next flush.
type Pace = Box<dyn Fn() -> Duration + Send + Sync>;

/// Clones share the disk.
#[derive(Clone)]
pub struct MemoryDisk(Arc<Inner>);

struct Inner {
    /// Why nothing can be written now.
    fault: Mutex<Option<String>>,
    contents: Mutex<StoreContents>,
    pace: Pace,
}

impl MemoryDisk {
    pub fn new(pace: impl Fn() -> Duration + Send + Sync + 'static) -> MemoryDisk {
        MemoryDisk(Arc::new(Inner {
            fault: Mutex::default(),
            contents: Mutex::default(),
            pace: Box::new(pace),
        }))
    }

    /// From now on each flush fails for this reason; with `None`, none does.
    pub fn fail(&self, fault: Option<String>) {
        *self.0.fault.lock() = fault;
    }

    /// Another disk with what this one holds now.
    #[cfg(test)]
    pub(crate) fn snapshot(&self) -> MemoryDisk {
        let copy = MemoryDisk::new(|| Duration::from_millis(1));
        *copy.0.contents.lock() = self.load();
        copy
    }

    async fn flush(&self) -> Result<(), DiskError> {
        tokio::time::sleep((self.0.pace)()).await;
        match self.0.fault.lock().clone() {
            Some(fault) => Err(DiskError::Io(std::io::Error::other(fault))),
            None => Ok(()),
        }
    }

    pub(super) fn load(&self) -> StoreContents {
        self.0.contents.lock().clone()
    }

    /// Replaces the contents atomically.
    pub(super) async fn rewrite(&self, contents: &StoreContents) -> Result<(), DiskError> {
        self.flush().await?;
        *self.0.contents.lock() = contents.clone();
        Ok(())
    }

    /// Applies all changes when the flush ends, and none if the node dies before.
    pub(super) async fn commit<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a DiskWrite>,
    ) -> Result<(), DiskError> {
        self.flush().await?;
        let mut kept = self.0.contents.lock();
        for change in changes {
            kept.apply_write(change)?;
        }
        Ok(())
    }
}

impl StoreContents {
    fn apply_write(&mut self, change: &DiskWrite) -> Result<(), DiskError> {
        match change {
            DiskWrite::Append(entries) => {
                for (index, bytes) in entries {
                    let held = StoredEntry { entry: decode("a log entry", bytes)?, bytes: bytes.len() };
                    self.log.entries.insert(*index, held);
                }
            }
            DiskWrite::Truncate { from } => drop(self.log.entries.split_off(from)),
            DiskWrite::Purge { up_to } => {
                let covered = self.snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
                assert!(
                    covered.is_some_and(|id| id.index >= up_to.index),
                    "a crash now would lose purged entries"
                );
                self.log.entries = self.log.entries.split_off(&(up_to.index + 1));
                self.log.purged = Some(*up_to);
            }
            DiskWrite::Vote(vote) => self.log.vote = Some(*vote),
            DiskWrite::Committed(committed) => self.log.committed = Some(*committed),
            DiskWrite::Snapshot(snapshot) => self.snapshot = Some(snapshot.clone()),
            DiskWrite::Incarnation(incarnation) => self.log.incarnation = Some(*incarnation),
            DiskWrite::PeerIncarnations(incarnations) => self.log.peer_incarnations.clone_from(incarnations),
            DiskWrite::Cluster(cluster) => self.log.cluster = Some(*cluster),
        }
        Ok(())
    }
}
