//! The commands of the partition map, their results and their errors.

use crate::access::AccessCommand;
use crate::availability::AvailabilityCommand;
use crate::backups::BackupCommand;
use crate::roster::{Applicant, Fingerprint, TokenRecord};
use crate::{
    ClusterId, Configuration, DatabaseId, DatabaseOption, Event, Facts, FleetCommand, HistoryEntry, NodeId,
    NodeRecord, ObjectiveOwner, OperationId, OperationState, OperationStep, ReplicaId, ReplicaState,
    ServerId, ServerOption, TenantCommand,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sent by a node at every start.
    RegisterNode(NodeRecord),
    CreateServer {
        name: String,
        admin: String,
        verifier: String,
    },
    DropServer {
        name: String,
    },
    SetServerOption {
        server: String,
        option: ServerOption,
    },
    /// Records the database in phase Creating. Its first primary is on the first node of `placement`.
    CreateDatabase {
        server: String,
        name: String,
        placement: Vec<NodeId>,
        now_ms: u64,
    },
    DropDatabase {
        server: String,
        name: String,
        now_ms: u64,
    },
    BeginSwitchover {
        database: DatabaseId,
        to: Option<NodeId>,
        now_ms: u64,
    },
    BeginMove {
        database: DatabaseId,
        from: NodeId,
        to: NodeId,
        now_ms: u64,
    },
    /// An operator accepts the loss of the data on unreachable replicas. See
    /// [`crate::operation::may_force_recover`].
    BeginForceRecover {
        database: DatabaseId,
        candidate: Option<NodeId>,
        now_ms: u64,
    },
    /// A command that begins an operation, with the client's idempotency key. A repetition returns the same
    /// operation. Refused if the key was used with a different command.
    Keyed {
        key: String,
        command: Box<Command>,
    },
    /// Rolls an operation back. Its owner passes its attempt and a reason; an operator passes neither.
    CancelOperation {
        operation: OperationId,
        attempt: Option<u32>,
        because: Option<String>,
        now_ms: u64,
    },
    /// Takes an operation over and increments its attempt, so that commands of earlier attempts are refused.
    /// Refused if another coordinator claimed it first.
    Claim {
        operation: OperationId,
        attempt: u32,
        owner: NodeId,
        now_ms: u64,
    },
    /// Records an operation's next step atomically with that step's change of the database. Refused if the
    /// operation has ended or has a later attempt (safety:steps-once).
    Advance {
        operation: OperationId,
        attempt: u32,
        step: OperationStep,
        /// Compare-and-set on this version of the record.
        change: Option<(u64, DatabaseChange)>,
        now_ms: u64,
    },
    /// Refused like [`Command::Advance`]. The end of a drop, or of a rolled-back create, removes the
    /// database.
    EndOperation {
        operation: OperationId,
        attempt: u32,
        state: OperationState,
        now_ms: u64,
    },
    /// Changes an option of a database.
    SetOption {
        server: String,
        name: String,
        option: DatabaseOption,
    },
    /// Changes a database, if it still has that version.
    Reconfigure {
        database: DatabaseId,
        version: u64,
        change: DatabaseChange,
    },
    /// Independent commands in one log entry, so that the databases of a lost node fail over together.
    Batch(Vec<Command>),
    /// An event without a command. Only logs written by earlier releases contain it.
    Record(Event),
    /// A command and its event, atomically. The event gets the epoch that the database has after the command.
    WithEvent {
        command: Box<Command>,
        event: Event,
    },
    /// Gives the cluster its id, once. Since 0.2.
    NameCluster(ClusterId),
    /// Replaces all facts of a node. Since 0.3, like the commands below.
    SetNodeFacts {
        node: NodeId,
        facts: Facts,
    },
    /// Sets the named facts and keeps the others. An empty value removes a fact.
    SetDatabaseFacts {
        database: DatabaseId,
        facts: Facts,
    },
    /// [`Command::CreateDatabase`] and the database's first facts, atomically.
    CreateDatabaseWithFacts {
        server: String,
        name: String,
        placement: Vec<NodeId>,
        now_ms: u64,
        facts: Facts,
    },
    /// Sets the named settings and keeps the others. An empty value removes a setting.
    SetClusterSettings(Facts),
    /// Records a join token and forgets the expired ones. Since 0.4, like the commands below.
    CreateToken {
        token: Fingerprint,
        record: TokenRecord,
        now_ms: u64,
    },
    DropToken(Fingerprint),
    /// Gives a machine that has a valid token an id, which is in [`CommandResult::Node`].
    AdmitNode {
        applicant: Box<Applicant>,
        now_ms: u64,
    },
    BeginRemoval(NodeId),
    CancelRemoval(NodeId),
    /// Refused while the node holds a replica (safety:removal-keeps-data).
    EndRemoval(NodeId),
    /// Sets the named values and keeps the others. An empty value removes one. Since 0.5, like the commands below.
    SetObjective {
        owner: ObjectiveOwner,
        changes: Facts,
    },
    CreateTier {
        name: String,
        values: Facts,
    },
    DropTier(String),
    /// Since 0.6, like the commands below.
    Fleet(FleetCommand),
    Availability(AvailabilityCommand),
    /// Since 0.7, like the command below.
    Access(AccessCommand),
    Tenant(TenantCommand),
    /// Since 0.8.
    Backup(BackupCommand),
    /// Since 0.9, like the commands below.
    BeginPatientSwitchover {
        database: DatabaseId,
        to: Option<NodeId>,
        options: crate::Extensible<crate::SwitchoverOptions>,
        now_ms: u64,
    },
    RecordUsage(crate::usage::UsageBatch),
    Region(crate::regions::RegionCommand),
    Geo(crate::regions::news::GeoCommand),
    /// Either all take effect, or none.
    Atomic(Vec<Command>),
    /// Since 0.10.
    Job(crate::jobs::JobCommand),
}

/// A change of one database's record, compare-and-set on its version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseChange {
    /// Adds a learner on `node`; its id is in [`CommandResult::Replica`].
    AllocateReplica {
        node: NodeId,
    },
    /// Removes a replica that no configuration contains; its node deletes the data.
    DropReplica {
        replica: ReplicaId,
    },
    MarkReplica {
        replica: ReplicaId,
        state: ReplicaState,
    },
    /// Stable -> Joint, towards `current`. Recorded before any new voter's flush may count
    /// (safety:record-before-count).
    Join {
        current: Configuration,
    },
    /// Creating, Joint or Promoting -> Stable, once the barrier of `current` has passed.
    Stabilize {
        lineage: Option<HistoryEntry>,
    },
    /// Any phase but Creating and Dropping -> Electing, with the next primary epoch.
    Elect {
        coordinator: NodeId,
    },
    /// Electing or QuorumLost -> Promoting.
    Promote {
        coordinator: NodeId,
        current: Configuration,
    },
    /// Electing -> QuorumLost.
    LoseQuorum {
        coordinator: NodeId,
        missing: Vec<ReplicaId>,
    },
    /// Stable -> Switching. A switch to the primary itself is for sleep.
    Switch {
        coordinator: NodeId,
        to: Option<ReplicaId>,
    },
    /// QuorumLost -> Electing in the next data-loss epoch, on an operator's order. Only `survivor` counts,
    /// `quarantined` never counts again, and older configurations need no cover (safety:loss-by-order-only).
    Recover {
        coordinator: NodeId,
        survivor: ReplicaId,
        quarantined: BTreeSet<ReplicaId>,
    },
    /// Removes the record of a database in Dropping, once every reachable node has deleted its data.
    Remove,
    /// In Creating, a new replica on `node` takes the place of one whose node is lost. Since 0.8.
    Relocate {
        replica: ReplicaId,
        node: NodeId,
    },
    /// Electing -> HandingOver. Every member of `current` has the WAL up to `end`, and no fenced replica has more.
    /// Since 0.9.
    HandOver {
        coordinator: NodeId,
        current: Configuration,
        end: crate::Position,
    },
    /// Switching -> Asleep, once the primary has stopped. Since 0.9, like the next.
    Sleep {
        offer: crate::replication::sleep_records::SleepOffer,
        now_ms: u64,
    },
    /// Asleep -> Waking.
    Wake {
        cause: crate::replication::sleep_records::WakeCause,
        now_ms: u64,
    },
}

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResult {
    Done,
    Server(ServerId),
    /// An operation was recorded for this database.
    Operation {
        id: OperationId,
        database: DatabaseId,
    },
    Replica(ReplicaId),
    /// The caller now owns the operation, in this attempt.
    Attempt(u32),
    /// The database's new version.
    Version(u64),
    Batch(Vec<Result<CommandResult, CommandError>>),
    Node(NodeId),
    /// A job was recorded or cancelled. Since 0.10.
    Job(OperationId),
}

/// Why a command changed nothing. The text is safe to show to users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    #[error("server \"{0}\" does not exist")]
    NoSuchServer(String),
    #[error("database \"{0}\" does not exist")]
    NoSuchDatabase(String),
    #[error("node \"{0}\" does not exist")]
    NoSuchNode(String),
    #[error("replica {0} does not exist")]
    NoSuchReplica(ReplicaId),
    #[error("operation {0} does not exist")]
    NoSuchOperation(OperationId),
    #[error("{0} already exists")]
    AlreadyExists(String),
    #[error("{0}")]
    InvalidName(String),
    #[error("server \"{0}\" still has databases; drop them first")]
    ServerNotEmpty(String),
    /// The record changed after the decision was made. The caller must decide again.
    #[error("the record of {database} has version {found}, not {expected}")]
    Stale { database: DatabaseId, expected: u64, found: u64 },
    #[error("{0}")]
    WrongPhase(String),
    #[error("operation {0} on this database has not ended")]
    Busy(OperationId),
    #[error("operation {operation} is in attempt {attempt} now: this command is from another attempt")]
    Superseded { operation: OperationId, attempt: u32 },
    #[error("operation {operation} cannot be cancelled: {reason}")]
    NotCancellable { operation: OperationId, reason: String },
    #[error("the key \"{key}\" was given with another order: {operation}")]
    KeyTaken { key: String, operation: OperationId },
    /// The change would leave too few copies, or break another rule of safety.
    #[error("{0}")]
    Unsafe(String),
    #[error("{0}")]
    LimitReached(String),
    #[error("tier \"{0}\" does not exist")]
    NoSuchTier(String),
    /// The values of an objective do not go together.
    #[error("{0}")]
    Contradictory(String),
    /// A node lacks what an objective promises.
    #[error("{0}")]
    Unpromisable(String),
    #[error("operator \"{0}\" does not exist")]
    NoSuchOperator(String),
    #[error("region \"{0}\" does not exist")]
    NoSuchRegion(String),
}

impl CommandError {
    /// Begins the value of `AlreadyExists` for a database. It is part of the stored format, and must not change.
    pub(crate) const DATABASE_KIND: &str = "database ";

    pub fn database_exists(name: impl std::fmt::Display) -> CommandError {
        CommandError::AlreadyExists(format!("{}\"{name}\"", CommandError::DATABASE_KIND))
    }
}
