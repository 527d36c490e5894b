//! A node's reports about its replicas: the volatile input of the coordinator's decisions.

use crate::{DatabaseId, Epoch, Lsn, NodeId, Position, ReplicaId, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of one replica as its own node sees it now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub replica: ReplicaId,
    pub database: DatabaseId,
    pub node: NodeId,
    pub run: RunState,
    pub role: InstanceRole,
    /// The epoch this replica's node has durably promised.
    pub promise: Epoch,
    /// Known while the instance responds. A primary reports its flush position.
    pub position: Option<Position>,
    pub timeline: Timeline,
    /// On a standby: the term of the primary that it streams from.
    pub streaming: Option<Epoch>,
    pub flush_lsn: Lsn,
    /// Bytes behind the last position that the primary sent through the tunnel.
    pub lag_bytes: u64,
    pub gate: GateReport,
    /// Postmaster's process id, when it runs.
    pub pid: Option<u32>,
    pub data_directory: String,
    /// The directory of the instance's Unix socket.
    pub socket: String,
    pub sessions: u32,
    pub size_bytes: u64,
    /// Sent after the message that holds the report. A node of 0.8 sends none.
    #[serde(skip)]
    pub details: ReplicaDetails,
}

/// The part of a report that can gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaDetails {
    /// How far a standby has replayed.
    #[serde(skip_serializing_if = "is_default")]
    pub replay_lsn: Option<Lsn>,
    /// WAL that a standby knows of and has not replayed.
    #[serde(skip_serializing_if = "is_default")]
    pub replay_lag_bytes: u64,
    /// An estimate of how long that takes. Zero while it keeps up.
    #[serde(skip_serializing_if = "is_default")]
    pub replay_lag_ms: u64,
    /// Bytes a second that it replays while it lags.
    #[serde(skip_serializing_if = "is_default")]
    pub replay_rate: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub copy: Option<CopyProgress>,
    #[serde(skip_serializing_if = "is_default")]
    pub parameters: ParameterReport,
    /// Of a primary, like the next.
    #[serde(skip_serializing_if = "is_default")]
    pub scrub: Option<CopyProgress>,
    #[serde(skip_serializing_if = "is_default")]
    pub wraparound: Option<Wraparound>,
    /// Of a replica that follows another region: the WAL that it needs next is gone. Its data is whole, but old.
    #[serde(skip_serializing_if = "is_default")]
    pub is_stranded: bool,
    /// Of a primary that is ready to sleep.
    #[serde(skip_serializing_if = "is_default")]
    pub sleep_offer: Option<crate::replication::sleep_records::SleepOffer>,
    /// Of one that is due to sleep, and cannot.
    #[serde(skip_serializing_if = "is_default")]
    pub kept_awake_by: Option<String>,
    /// Of a standby that could not restore the consumers' slots if it were promoted.
    #[serde(skip_serializing_if = "is_default")]
    pub lacks_anchor: bool,
    /// That will not change soon, so it may become a voter all the same.
    #[serde(skip_serializing_if = "is_default")]
    pub anchor_fails: bool,
    /// Of a primary that serves logical replication.
    #[serde(skip_serializing_if = "is_default")]
    pub slots: Option<SlotsReport>,
    /// The replica's copy, rewind or start waits in its node's work queue.
    #[serde(skip_serializing_if = "is_default")]
    pub is_queued: bool,
    /// How long ago that work last advanced, or waited in the queue. Time limits count from then.
    #[serde(skip_serializing_if = "is_default")]
    pub since_progress_ms: Option<u64>,
    /// The age of a primary's oldest WAL that no quorum has.
    #[serde(skip_serializing_if = "is_default")]
    pub quorum_wait_ms: u64,
    /// How much of that time has passed since waiting WAL last reached a quorum. A steady lag keeps it small.
    #[serde(skip_serializing_if = "is_default")]
    pub commit_pause_ms: u64,
    /// A primary's longest current wait for a new backend.
    #[serde(skip_serializing_if = "is_default")]
    pub backend_wait_ms: u64,
    /// One of those waits is past its limit, and reconnecting the tunnels has not helped.
    #[serde(skip_serializing_if = "is_default")]
    pub is_stalled: bool,
    /// A primary starts no backend, because its tenant's sessions hold all locks. That is no fault of the replica.
    #[serde(skip_serializing_if = "is_default")]
    pub is_lock_table_full: bool,
    /// How long a primary's new backends have waited for its tenant's lock on a catalog. That is no fault either.
    #[serde(skip_serializing_if = "is_default")]
    pub catalog_lock_wait_ms: u64,
    /// Restarts have not repaired the replica. It keeps its data until the coordinator can spare that.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_rebuild: bool,
    /// The primaries at which this replica's base backup has failed twice in the same way.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_sources: Vec<ReplicaId>,
    /// In the last seconds, a client has used the database or waited for it at the replica's node.
    #[serde(skip_serializing_if = "is_default")]
    pub has_clients: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotsReport {
    pub slots: Vec<SlotReport>,
    /// The replicas that could restore them, with the primary.
    pub copies: u32,
    /// Every voter is among those.
    pub is_protected: bool,
    /// A slot that retains more is lost.
    pub limit_bytes: u64,
    /// The replication connections that consumers may have.
    pub max_streams: u32,
}

/// A consumer's logical replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlotReport {
    pub name: String,
    pub plugin: String,
    pub is_active: bool,
    pub is_temporary: bool,
    pub confirmed: Lsn,
    pub lag_bytes: u64,
    pub retained_bytes: u64,
    /// Why it is lost.
    pub lost: Option<String>,
}

/// Of a database whose transaction ids are old enough for a warning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wraparound {
    /// Transaction or multixact ids, whichever are fewer.
    pub ids_left: u64,
    /// The oldest transaction, which holds vacuum back.
    pub blocker: Option<String>,
}

impl Wraparound {
    pub const WARN_AT_AGE: u64 = 1_000_000_000;
    /// With fewer ids left, tenants cannot insert or update, and then cannot write. The rest is for elections.
    pub const SOFT_LIMIT: u64 = 30_000_000;
    pub const HARD_LIMIT: u64 = 10_000_000;
    /// PostgreSQL gives out none of the last three million, and a new primary has to write.
    pub const ELECTION_LIMIT: u64 = 3_100_000;
    pub const NO_ELECTION: &str = "transaction ids have run out, so no new primary could open";
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Of a base backup, a rewind or a scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyProgress {
    pub done_bytes: u64,
    /// An estimate; zero while it is not known.
    pub total_bytes: u64,
    pub elapsed_ms: u64,
}

/// How far an instance has got with its database's parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ParameterReport {
    /// The digest of those that it has loaded.
    pub digest: u64,
    /// Those that need a restart, with the values that it runs with.
    pub pending: BTreeMap<String, Option<String>>,
    /// Why it did not start with them.
    pub start_error: Option<String>,
}

impl ReplicaReport {
    /// The report for a replica that has no data on its node.
    pub fn absent(database: DatabaseId, replica: ReplicaId, node: NodeId) -> ReplicaReport {
        ReplicaReport {
            replica,
            database,
            node,
            run: RunState::Absent,
            role: InstanceRole::Unknown,
            promise: Epoch::default(),
            position: None,
            timeline: Timeline(0),
            streaming: None,
            flush_lsn: Lsn(0),
            lag_bytes: 0,
            gate: GateReport::Closed,
            pid: None,
            data_directory: String::new(),
            socket: String::new(),
            sessions: 0,
            size_bytes: 0,
            details: ReplicaDetails::default(),
        }
    }

    /// Whether the instance runs and answers its agent's probe.
    pub fn is_healthy(&self) -> bool {
        self.run == RunState::Running
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RunState {
    /// It has no data directory.
    Absent,
    /// initdb or a base backup is under way.
    Building,
    /// The postmaster was started; it does not answer queries yet.
    Starting,
    /// It answers queries.
    Running,
    /// The postmaster exists but fails its probes.
    Hung,
    /// The postmaster ended; it will be started again.
    Stopped(String),
    /// Its WAL diverges from the history. It waits to be rewound, or dropped and rebuilt.
    Divergent,
    /// pg_rewind is running.
    Rewinding,
    /// It cannot be used again, with the reason.
    Failed(String),
    /// It answers queries but is unreliable, for example because its disk is full. Since 0.2; older nodes
    /// receive `Running` for a primary and `Hung` for a standby.
    Impaired(String),
}

impl RunState {
    /// All values of [`RunState::name`].
    pub const NAMES: [&str; 10] = [
        "absent",
        "building",
        "starting",
        "running",
        "hung",
        "stopped",
        "divergent",
        "rewinding",
        "failed",
        "impaired",
    ];

    pub fn name(&self) -> &'static str {
        match self {
            RunState::Absent => "absent",
            RunState::Building => "building",
            RunState::Starting => "starting",
            RunState::Running => "running",
            RunState::Hung => "hung",
            RunState::Stopped(_) => "stopped",
            RunState::Divergent => "divergent",
            RunState::Rewinding => "rewinding",
            RunState::Failed(_) => "failed",
            RunState::Impaired(_) => "impaired",
        }
    }

    /// An explanation, for states that need one.
    pub fn reason(&self) -> Option<&str> {
        match self {
            RunState::Stopped(why) | RunState::Failed(why) | RunState::Impaired(why) => Some(why),
            RunState::Hung => Some("its server does not answer"),
            RunState::Divergent => Some("its log holds what the database's history does not"),
            RunState::Rewinding => Some("it is made a copy of the primary again"),
            RunState::Absent | RunState::Building | RunState::Starting | RunState::Running => None,
        }
    }

    /// Whether it answers queries.
    pub fn is_responsive(&self) -> bool {
        matches!(self, RunState::Running | RunState::Impaired(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum InstanceRole {
    /// Not in recovery.
    Primary,
    /// In recovery.
    Standby,
    Unknown,
}

/// The state of a replica's gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum GateReport {
    /// Sessions are refused and existing ones are detached.
    Closed,
    /// Sessions stay attached but are paused during a reconfiguration.
    Held,
    /// Sessions are served in this term.
    Open(Epoch),
}

impl GateReport {
    pub fn is_open(self) -> bool {
        matches!(self, GateReport::Open(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_names_are_listed() {
        let why = String::new;
        let all = [
            RunState::Absent,
            RunState::Building,
            RunState::Starting,
            RunState::Running,
            RunState::Hung,
            RunState::Stopped(why()),
            RunState::Divergent,
            RunState::Rewinding,
            RunState::Failed(why()),
            RunState::Impaired(why()),
        ];
        assert_eq!(all.each_ref().map(RunState::name), RunState::NAMES);
    }
}
