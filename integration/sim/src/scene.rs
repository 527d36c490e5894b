//! What holds everywhere in a world: how long things take now, what is planted, and numbers that are unique.

use crate::dice::Dice;
use crate::trace;
use quorate_model::NodeId;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// An error put into the world on purpose, to show that the oracle sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Plant {
    /// Disks say that they flushed and did not.
    ForgottenFlush,
    /// Results leave whatever the lease says.
    NoLease,
    /// A replica's promise is not there any more after a restart.
    ForgottenPromise,
    /// The walsenders count every standby, whoever is named.
    CountsAnybody,
    /// A client whose commit's answer was lost is told that it was not carried out.
    MistakenRefusal,
    /// A gate does not say in which reign it takes in a session of another node, so that this is believed to be the one
    /// that the other node's map shows.
    UnknownReign,
    /// Clients go on reading while an instance is being stopped, whatever its gate says.
    OpenWhileStopping,
    /// Tenants may update `pg_settings`, and so turn off the wait for the quorum.
    WritableSettings,
    /// After a failed write, a node's copy of the map stays unwritable until its daemon is restarted.
    MapStaysFailed,
    /// The voters of the map are never replaced.
    FixedMapVoters,
    /// A new replica promises nothing when it is built, and answers for leases that were asked of its predecessor.
    UnpromisedCopy,
    /// A re-elected primary counts leases by the record of its election, which names the former voters.
    OldVotersCount,
}

/// What is wrong with a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Nothing that needs room can be written, whoever wants to.
    Full,
    /// The daemon's own writes fail: its promises, and its part of the map.
    Failing,
}

impl DiskFault {
    pub fn error(self) -> io::Error {
        match self {
            DiskFault::Full => io::Error::new(io::ErrorKind::StorageFull, "no space left on device"),
            DiskFault::Failing => io::Error::other("input/output error"),
        }
    }
}

pub struct Conditions {
    pub plant: Option<Plant>,
    inner: Mutex<Inner>,
}

struct Inner {
    dice: Dice,
    serial: u64,
    pid: u32,
    /// Up to so many milliseconds a flush.
    slow_disks: BTreeMap<NodeId, u64>,
    /// And since when, world milliseconds.
    bad_disks: BTreeMap<NodeId, (DiskFault, u64)>,
}

impl Conditions {
    pub fn new(dice: Dice, plant: Option<Plant>) -> Conditions {
        let inner =
            Inner { dice, serial: 0, pid: 1000, slow_disks: BTreeMap::new(), bad_disks: BTreeMap::new() };
        Conditions { plant, inner: Mutex::new(inner) }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn slow_disk(&self, node: NodeId, up_to_ms: Option<u64>) {
        match up_to_ms {
            Some(ms) => self.inner().slow_disks.insert(node, ms),
            None => self.inner().slow_disks.remove(&node),
        };
    }

    pub fn bad_disk(&self, node: NodeId, fault: Option<DiskFault>) {
        match fault {
            Some(fault) => self.inner().bad_disks.insert(node, (fault, trace::now_ms())),
            None => self.inner().bad_disks.remove(&node),
        };
    }

    /// What is wrong with a node's disk, and since when.
    pub fn fault_of(&self, node: NodeId) -> Option<(DiskFault, u64)> {
        self.inner().bad_disks.get(&node).copied()
    }

    pub fn is_full(&self, node: NodeId) -> bool {
        self.fault_of(node).is_some_and(|(fault, _)| fault == DiskFault::Full)
    }

    pub fn all_disks_well(&self) {
        self.inner().slow_disks.clear();
    }

    /// How long the next flush takes on that node.
    pub fn fsync(&self, node: NodeId) -> Duration {
        let mut inner = self.inner();
        let usual = inner.dice.below(3);
        let slow = inner.slow_disks.get(&node).copied().unwrap_or(0);
        Duration::from_millis(usual + inner.dice.below(slow + 1))
    }

    /// How long a copy of a database takes.
    pub fn copy(&self) -> Duration {
        self.inner().dice.millis(50, 800)
    }

    /// Half of a promotion.
    pub fn promotion(&self) -> Duration {
        self.inner().dice.millis(2, 60)
    }

    pub fn start(&self) -> Duration {
        self.inner().dice.millis(20, 300)
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.inner().dice.below(bound)
    }

    pub fn dice(&self) -> Dice {
        self.inner().dice.fork()
    }

    /// A number that nothing else in this world bears.
    pub fn serial(&self) -> u64 {
        let mut inner = self.inner();
        inner.serial += 1;
        inner.serial
    }

    pub fn pid(&self) -> u32 {
        let mut inner = self.inner();
        inner.pid += 1;
        inner.pid
    }
}
