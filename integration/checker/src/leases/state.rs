//! The state of the leases model: one failover with concurrent reads.

use super::clock::{Clock, TrueTime};
use quorate_clock::BootTime;
use quorate_model::{Epoch, ReplicaId};
use quorate_reconfig_agent::agent::fencing::FencingState;
use quorate_reconfig_agent::decide::TermProgress;
use quorate_ring::lease::Requests;
use quorate_ring::{LeaseAnswer, LeaseRequest};
use std::collections::BTreeMap;

/// A query that the old primary's gate admitted, and whether the lease was valid then. PostgreSQL answers at
/// once; the result may wait at the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AdmittedQuery {
    pub leased: bool,
}

/// The old primary's node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OldPrimary {
    pub fencing: FencingState,
    pub requests: Requests,
    /// Expiry by the node's own clock.
    pub lease: Option<BootTime>,
    pub gate_open: bool,
    pub query: Option<AdmittedQuery>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaseBudgetUsed {
    pub rounds: u8,
    pub gaps: u8,
    pub restarts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeasesState {
    pub now: TrueTime,
    /// By node: the old primary's, the two voters', the coordinator's.
    pub clocks: [Clock; 4],
    pub old: OldPrimary,
    /// The voters' nodes.
    pub voters: BTreeMap<ReplicaId, FencingState>,
    /// Datagrams in flight. A lost one stays here.
    pub requests: BTreeMap<(ReplicaId, u64), LeaseRequest>,
    pub answers: BTreeMap<(ReplicaId, u64), LeaseAnswer>,
    pub progress: TermProgress,
    /// The new primary's gate is open.
    pub opened: bool,
    /// The new primary has acknowledged a write.
    pub newer: bool,
    /// A client has read that write.
    pub shown: bool,
    pub spent: LeaseBudgetUsed,
}

pub const OLD: ReplicaId = ReplicaId(1);
pub const NEW: ReplicaId = ReplicaId(2);
pub const OTHER: ReplicaId = ReplicaId(3);
pub const OLD_TERM: Epoch = Epoch::new(0, 1, 0);
pub const NEW_TERM: Epoch = Epoch::new(0, 2, 0);

impl LeasesState {
    pub fn clock(&self, replica: ReplicaId) -> Clock {
        self.clocks[replica.0 as usize - 1]
    }

    /// The coordinator's monotonic milliseconds.
    pub fn coordinator_ms(&self) -> u64 {
        self.clocks[3].ms_at(self.now)
    }
}
