//! The values that pass between the watchers, the board and the cycle.

use quorate_model::{DatabaseId, Objective, ReplicaId, ServerId};
use quorate_throttle::replay::ReplayLoad;
use quorate_throttle::{Level, Resource, Verdict};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A database with a replica here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tenant {
    pub database: DatabaseId,
    pub server: ServerId,
    pub replica: ReplicaId,
    /// `server.database`
    pub name: String,
    pub objective: Objective,
    pub is_primary: bool,
    /// Of a replica that writers are slowed for: how long its backlog may take, and whether it is a new copy.
    pub replay_limit: Option<(u64, bool)>,
}

/// What a watcher has measured. The first three only grow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub grown_bytes: u64,
    pub read_bytes: u64,
    pub cpu_ms: u64,
    /// The directory of the log has just grown; otherwise new log only recycles old.
    pub log_grows: bool,
    pub memory_bytes: u64,
    pub needed_log_bytes: u64,
    /// The WAL that its disk has room for.
    pub log_budget_bytes: u64,
    pub postmaster: Option<u32>,
    /// The tenant's own.
    pub backends: BTreeSet<u32>,
    /// For `SHOW THROTTLE`, in each resource's unit.
    pub shown: BTreeMap<Resource, u64>,
}

#[derive(Clone, Debug, Default)]
pub struct Judged {
    pub tenant: Tenant,
    pub usage: Usage,
    pub log_position: Option<u64>,
    pub replay: Option<ReplayLoad>,
    /// Of a primary whose transaction ids are old.
    pub ids_left: Option<u64>,
}

/// What the watchers must measure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attention {
    pub has_objectives: bool,
    pub space_every: Option<Duration>,
    pub memory: bool,
    pub is_short_of_memory: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Ruling {
    /// Without the node's name.
    pub verdicts: Vec<(DatabaseId, Verdict)>,
    pub attention: Attention,
    pub pressures: Vec<(Resource, Option<Level>)>,
    pub condition: Condition,
}

/// What operators and other nodes must know of the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Which resource, apart from space, is beyond its hard threshold.
    pub busy: Option<String>,
    /// The free space and the threshold that it is below.
    pub short_of_space: Option<String>,
}
