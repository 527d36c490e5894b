//! Long-running changes, recorded step by step so that any node can take one over.
//!
//! One coordinator at a time, the *owner*, runs an operation. A takeover increments `attempt`, after which
//! the map refuses commands of older attempts (safety:steps-once). A step and its change of the database's
//! record are one log entry, so each step takes effect once.

use crate::{Database, DatabaseId, NodeId, OperationId, Phase, ReplicaId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// An operation is aborted after this many takeovers: far more coordinators than a cluster loses in a day.
pub const MAX_ATTEMPTS: u32 = 64;
/// Longest idempotency key, bytes.
pub const MAX_KEY: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Operation {
    pub id: OperationId,
    /// The client's idempotency key. While the map keeps this operation, the same command with the same key
    /// returns it.
    pub key: Option<String>,
    pub kind: OperationKind,
    pub database: DatabaseId,
    /// `server.database`, kept because the record outlives a dropped database.
    pub target: String,
    pub step: OperationStep,
    /// The number of claims; 0 until the first coordinator claims it.
    pub attempt: u32,
    /// The node whose coordinator carries it out.
    pub owner: Option<NodeId>,
    pub state: OperationState,
    /// Unix milliseconds by the proposer's clock. For display only, because clocks of different nodes are not
    /// compared.
    pub started_ms: u64,
    pub updated_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OperationKind {
    CreateDatabase,
    DropDatabase,
    /// Makes another replica the primary without losing a session. Without `to`, the coordinator chooses a
    /// voter.
    Switchover {
        to: Option<NodeId>,
    },
    /// Builds a replica on `to`, then drops `from`, which is on `from_node`. `built` is allocated with the
    /// operation, so that a later attempt finds it.
    MoveReplica {
        from: ReplicaId,
        from_node: NodeId,
        to: NodeId,
        built: ReplicaId,
    },
    /// Gives up the data of unreachable replicas and continues with a reachable one.
    ForceRecover {
        candidate: Option<NodeId>,
    },
    /// A creation from an archive, by a [`crate::backups::RestoreSpec`]. Since 0.8.
    RestoreDatabase,
}

/// What a switchover does about long transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SwitchoverOptions {
    /// How long it waits for a moment without them, while clients go on.
    pub wait_ms: u64,
    /// After that it gives up, instead of aborting them.
    pub never_aborts: bool,
    /// The switchover also gives up instead of ending a session or emptying an unlogged table. Since 0.10.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_harmless: bool,
}

/// The progress of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OperationStep {
    /// Nothing was done yet.
    Recorded,
    /// create: the first primary is being initialised.
    Initialising { replica: ReplicaId },
    /// create, move: base backups are running.
    Copying { ready: u32, of: u32 },
    /// create: the first barrier, then the gate.
    Opening,
    /// switchover: the old primary writes a checkpoint while clients still work.
    Checkpointing,
    /// switchover: sessions are being drained, and it can no longer be cancelled. It is complete when `from`
    /// is no longer the primary; otherwise a later attempt may try again.
    Switching { from: ReplicaId, attempt: u32 },
    /// move: the new replica replaces the old one as a voter. It can no longer be cancelled.
    Exchanging,
    /// move: the old replica is dropped.
    Discarding { replica: ReplicaId },
    /// drop, and the rollback of create: `left` nodes still have data to delete.
    Deleting { left: u32 },
    /// recover: the replicas are asked for their positions.
    Asking,
    /// recover: the loss is recorded and the survivor is being promoted. It can no longer be cancelled.
    Recovering { survivor: ReplicaId },
    /// The rollback of move.
    RollingBack { replica: ReplicaId },
    /// restore: what the first primary's node is doing, in words.
    Restoring(String),
    /// restore in place: the result has the name, and the former database is being closed. It can no longer be
    /// cancelled.
    Replacing { former: DatabaseId },
    /// switchover: what it waits for while clients still work, in words. Since 0.9.
    Waiting(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OperationState {
    Running,
    /// Being rolled back. It ends as failed if there is a reason, otherwise as cancelled.
    Cancelling {
        because: Option<String>,
    },
    Done,
    Cancelled,
    Failed(String),
}

impl Operation {
    /// Whether it can still be cancelled, or why not.
    pub fn can_be_cancelled(&self) -> Result<(), &'static str> {
        match (&self.state, &self.kind, &self.step) {
            (OperationState::Cancelling { .. }, ..) => Err("it is being cancelled already"),
            (state, ..) if state.is_over() => Err("it has already ended"),
            (_, OperationKind::DropDatabase, _) => Err("a drop cannot be taken back: data is being deleted"),
            (_, _, OperationStep::Switching { .. }) => {
                Err("the sessions are frozen already; the switchover ends in a moment, one way or the other")
            }
            (_, _, OperationStep::Exchanging | OperationStep::Discarding { .. }) => {
                Err("the new copy counts already; the move ends in a moment")
            }
            (_, _, OperationStep::Recovering { .. }) => Err("the loss is recorded already"),
            (_, _, OperationStep::Replacing { .. }) => Err(
                "the result has taken the name already; UNDO RESTORE DATABASE brings the former data back",
            ),
            _ => Ok(()),
        }
    }

    /// The final state of a cancelled or aborted operation.
    pub fn state_after_rollback(&self) -> OperationState {
        match &self.state {
            OperationState::Cancelling { because: Some(reason) } => OperationState::Failed(reason.clone()),
            _ => OperationState::Cancelled,
        }
    }
}

impl OperationKind {
    pub fn name(&self) -> &'static str {
        match self {
            OperationKind::CreateDatabase => "create database",
            OperationKind::DropDatabase => "drop database",
            OperationKind::Switchover { .. } => "switchover",
            OperationKind::MoveReplica { .. } => "move replica",
            OperationKind::ForceRecover { .. } => "force recover",
            OperationKind::RestoreDatabase => "restore database",
        }
    }

    /// One word, for the names of failpoints.
    pub fn failpoint_name(&self) -> &'static str {
        match self {
            OperationKind::CreateDatabase => "create",
            OperationKind::DropDatabase => "drop",
            OperationKind::Switchover { .. } => "switchover",
            OperationKind::MoveReplica { .. } => "move",
            OperationKind::ForceRecover { .. } => "recover",
            OperationKind::RestoreDatabase => "restore",
        }
    }

    /// How long one attempt may go without progress before the operation is aborted.
    pub fn limit_ms(&self) -> u64 {
        const MINUTE: u64 = 60_000;
        match self {
            OperationKind::CreateDatabase => 15 * MINUTE,
            OperationKind::DropDatabase => 5 * MINUTE,
            OperationKind::Switchover { .. } => 5 * MINUTE,
            OperationKind::MoveReplica { .. } => 7 * 24 * 60 * MINUTE,
            OperationKind::ForceRecover { .. } => 15 * MINUTE,
            OperationKind::RestoreDatabase => 48 * 60 * MINUTE,
        }
    }

    /// Its rollback drops the database.
    pub fn is_creation(&self) -> bool {
        matches!(self, OperationKind::CreateDatabase | OperationKind::RestoreDatabase)
    }
}

impl OperationStep {
    /// One word, for the names of failpoints.
    pub fn failpoint_name(&self) -> &'static str {
        match self {
            OperationStep::Recorded => "recorded",
            OperationStep::Initialising { .. } => "initialising",
            OperationStep::Copying { .. } => "copying",
            OperationStep::Opening => "opening",
            OperationStep::Checkpointing => "checkpointing",
            OperationStep::Switching { .. } => "switching",
            OperationStep::Exchanging => "exchanging",
            OperationStep::Discarding { .. } => "discarding",
            OperationStep::Deleting { .. } => "deleting",
            OperationStep::Asking => "asking",
            OperationStep::Recovering { .. } => "recovering",
            OperationStep::RollingBack { .. } => "taking_back",
            OperationStep::Restoring(_) => "restoring",
            OperationStep::Replacing { .. } => "replacing",
            OperationStep::Waiting(_) => "waiting",
        }
    }
}

impl fmt::Display for OperationStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OperationStep::Recorded => f.write_str("recorded"),
            OperationStep::Initialising { replica } => write!(f, "initialising {replica}"),
            OperationStep::Copying { ready, of } => write!(f, "copying: {ready} of {of} ready"),
            OperationStep::Opening => f.write_str("passing the first barrier"),
            OperationStep::Checkpointing => f.write_str("writing a checkpoint"),
            OperationStep::Switching { from, .. } => write!(f, "switching from {from}"),
            OperationStep::Exchanging => f.write_str("exchanging the old copy for the new"),
            OperationStep::Discarding { replica } => write!(f, "discarding {replica}"),
            OperationStep::Deleting { left } => write!(f, "deleting, {left} replicas left"),
            OperationStep::Asking => f.write_str("asking who answers"),
            OperationStep::Recovering { survivor } => write!(f, "recovering with {survivor}"),
            OperationStep::RollingBack { replica } => write!(f, "taking back {replica}"),
            OperationStep::Restoring(text) | OperationStep::Waiting(text) => f.write_str(text),
            OperationStep::Replacing { .. } => f.write_str("ending the sessions on the former data"),
        }
    }
}

impl OperationState {
    pub fn name(&self) -> &'static str {
        match self {
            OperationState::Running => "running",
            OperationState::Cancelling { .. } => "cancelling",
            OperationState::Done => "done",
            OperationState::Cancelled => "cancelled",
            OperationState::Failed(_) => "failed",
        }
    }

    pub fn is_over(&self) -> bool {
        !matches!(self, OperationState::Running | OperationState::Cancelling { .. })
    }

    /// Why it failed or is being aborted.
    pub fn error(&self) -> Option<&str> {
        match self {
            OperationState::Failed(reason) | OperationState::Cancelling { because: Some(reason) } => {
                Some(reason)
            }
            _ => None,
        }
    }
}

/// Checks that a forced recovery may begin. Data may be given up only while the database has no quorum.
///
/// `while_promoting`: every node accepts the order for a primary that waits for its voters. Release 0.2 refuses it.
pub fn may_force_recover(database: &Database, while_promoting: bool) -> Result<(), String> {
    match &database.phase {
        Phase::QuorumLost { .. } | Phase::Electing { .. } => Ok(()),
        Phase::Promoting { .. } if while_promoting => Ok(()),
        phase => Err(format!(
            "it is {}, so nothing is lost: a forced recovery is for a database that has lost its quorum",
            phase.name()
        )),
    }
}
