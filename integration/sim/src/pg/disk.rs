//! A replica's durable state: the flushed WAL and the promise.

use crate::conditions::PlantedBug;
use crate::dice::SimRng;
use crate::wal::{self, Record};
use parking_lot::{Mutex, MutexGuard};
use quorate_model::{Epoch, Lsn, NodeId, ReplicaId, Timeline};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A replica's directory. Clones share its content.
#[derive(Clone, Default)]
pub struct SimDisk(Arc<Mutex<SimDiskContent>>);

#[derive(Clone, Debug, Default)]
pub struct SimDiskContent {
    pub records: Vec<Record>,
    /// The number of durable records.
    pub flushed: usize,
    /// Where each older timeline was left, oldest first.
    pub history: Vec<(Timeline, Lsn)>,
    /// The highest timeline of any file.
    pub highest: Timeline,
    /// A promotion has chosen its timeline, which may have no record yet.
    pub promoting: bool,
    /// The bootstrap or base backup has finished.
    pub complete: bool,
    /// A rewind has begun, and the instance has not started since.
    pub rewinding: bool,
    /// It was rewound, and is not known to be past its floor.
    pub rewound: bool,
    pub promise: Epoch,
    /// The promise at the time of the base backup.
    pub built_in: Epoch,
    /// The term in which it went to sleep as the primary, until its next start.
    pub slept_in: Option<Epoch>,
}

impl SimDisk {
    pub fn content(&self) -> MutexGuard<'_, SimDiskContent> {
        self.0.lock()
    }
}

impl SimDiskContent {
    /// The timeline of the last record.
    pub fn timeline(&self) -> Timeline {
        self.records.last().map_or(Timeline(1), |r| r.timeline)
    }

    pub fn end(&self) -> Lsn {
        wal::end_of(self.flushed)
    }

    /// Replaces the WAL durably. Returns its highest epoch row.
    pub fn take_log(&mut self, records: &[Record], history: &[(Timeline, Lsn)]) -> Epoch {
        self.flushed = records.len();
        self.highest = self.highest.max(records.last().map_or(Timeline(1), |r| r.timeline));
        self.records = records.to_vec();
        self.history = history.to_vec();
        wal::epoch_of(records)
    }

    /// A crash keeps a random prefix of the unflushed records.
    pub fn crash(&mut self, dice: &mut SimRng, forgets: bool) {
        let kept = dice.between(self.flushed as u64, self.records.len() as u64) as usize;
        // The planted fault also loses flushed records.
        let kept =
            if forgets { kept.min(self.flushed.saturating_sub(dice.between(1, 6) as usize)) } else { kept };
        self.records.truncate(kept);
        self.flushed = kept;
    }
}

/// The disks of all nodes.
#[derive(Default)]
pub struct SimDisks(Mutex<BTreeMap<(NodeId, ReplicaId), SimDisk>>);

impl SimDisks {
    fn all(&self) -> MutexGuard<'_, BTreeMap<(NodeId, ReplicaId), SimDisk>> {
        self.0.lock()
    }

    /// The replica's directory on that node, created if missing.
    pub fn open(&self, node: NodeId, replica: ReplicaId) -> SimDisk {
        self.all().entry((node, replica)).or_default().clone()
    }

    /// Whether the replica has data from which it can start.
    pub fn is_intact(&self, node: NodeId, replica: ReplicaId) -> bool {
        let Some(disk) = self.all().get(&(node, replica)).cloned() else { return false };
        let content = disk.content();
        content.complete && !content.rewinding
    }

    pub fn on(&self, node: NodeId) -> Vec<ReplicaId> {
        self.all().keys().filter(|(n, _)| *n == node).map(|(_, id)| *id).collect()
    }

    pub fn remove(&self, node: NodeId, replica: ReplicaId) {
        self.all().remove(&(node, replica));
    }

    pub fn crash(&self, node: NodeId, dice: &mut SimRng, plant: Option<PlantedBug>) {
        for (_, disk) in self.all().iter().filter(|((n, _), _)| *n == node) {
            let mut content = disk.content();
            content.crash(dice, plant == Some(PlantedBug::ForgottenFlush));
            if plant == Some(PlantedBug::ForgottenPromise) {
                content.promise = Epoch::default();
            }
        }
    }
}
