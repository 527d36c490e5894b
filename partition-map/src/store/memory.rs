//! A simulated disk. It outlives its node, takes time to flush, and loses unflushed writes.

use super::contents::{Change, Held, Loaded, decode};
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
    kept: Mutex<Loaded>,
    pace: Pace,
}

impl MemoryDisk {
    pub fn new(pace: impl Fn() -> Duration + Send + Sync + 'static) -> MemoryDisk {
        MemoryDisk(Arc::new(Inner { fault: Mutex::default(), kept: Mutex::default(), pace: Box::new(pace) }))
    }

    /// From now on each flush fails for this reason; with `None`, none does.
    pub fn fail(&self, fault: Option<String>) {
        *self.0.fault.lock() = fault;
    }

    /// Another disk with what this one holds now.
    #[cfg(test)]
    pub(crate) fn snapshot(&self) -> MemoryDisk {
        let copy = MemoryDisk::new(|| Duration::from_millis(1));
        *copy.0.kept.lock() = self.load();
        copy
    }

    async fn flush(&self) -> Result<(), DiskError> {
        tokio::time::sleep((self.0.pace)()).await;
        match self.0.fault.lock().clone() {
            Some(fault) => Err(DiskError::Io(std::io::Error::other(fault))),
            None => Ok(()),
        }
    }

    pub(super) fn load(&self) -> Loaded {
        self.0.kept.lock().clone()
    }

    /// Replaces the contents atomically.
    pub(super) async fn write_anew(&self, contents: &Loaded) -> Result<(), DiskError> {
        self.flush().await?;
        *self.0.kept.lock() = contents.clone();
        Ok(())
    }

    /// Applies all changes when the flush ends, and none if the node dies before.
    pub(super) async fn commit<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a Change>,
    ) -> Result<(), DiskError> {
        self.flush().await?;
        let mut kept = self.0.kept.lock();
        for change in changes {
            kept.make(change)?;
        }
        Ok(())
    }
}

impl Loaded {
    fn make(&mut self, change: &Change) -> Result<(), DiskError> {
        match change {
            Change::Append(entries) => {
                for (index, bytes) in entries {
                    let held = Held { entry: decode("a log entry", bytes)?, bytes: bytes.len() };
                    self.log.entries.insert(*index, held);
                }
            }
            Change::Truncate { from } => drop(self.log.entries.split_off(from)),
            Change::Purge { up_to } => {
                self.log.entries = self.log.entries.split_off(&(up_to.index + 1));
                self.log.purged = Some(*up_to);
            }
            Change::Vote(vote) => self.log.vote = Some(*vote),
            Change::Committed(committed) => self.log.committed = Some(*committed),
            Change::Snapshot(snapshot) => self.snapshot = Some(snapshot.clone()),
            Change::Life(life) => self.log.life = Some(*life),
            Change::Lives(lives) => self.log.lives.clone_from(lives),
            Change::Cluster(cluster) => self.log.cluster = Some(*cluster),
        }
        Ok(())
    }
}
