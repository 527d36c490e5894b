//! The handshake between the two ends of a tunnel.
//!
//! ```text
//! downstream → upstream   hello (with the opening of the stream)   Hello
//! upstream → downstream   one frame                                Answer
//! then, when accepted, bytes of the PostgreSQL protocol from the first message after the startup packet
//! ```
//! The upstream connects to its instance before it accepts. An instance that is not ready therefore causes an
//! ordinary refusal, which the standby's connection survives.

use quorate_model::{DatabaseId, Epoch, ReplicaId};
use serde::{Deserialize, Serialize};

/// The longest answer.
pub const ANSWER_LIMIT_BYTES: usize = 1024;

/// The longest text of a refusal.
pub const REASON_LIMIT_CHARS: usize = 200;

/// The request to open a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelHandshake {
    pub database: DatabaseId,
    /// The requesting replica.
    pub replica: ReplicaId,
    /// The primary that it expects.
    pub primary: ReplicaId,
    /// The term that it expects.
    pub epoch: Epoch,
    pub purpose: TunnelPurpose,
}

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelPurpose {
    /// The walreceiver of a standby. Its flushes are acknowledgements.
    Stream,
    /// A base backup or its WAL. The target is not a replica yet, so its flushes are not acknowledgements and
    /// its name is in no synchronous set (safety:only-voters-count).
    Copy,
    /// pg_rewind, which reads the primary's files by SQL. It passes only while both ends allow the rewind,
    /// with a role that can do nothing else.
    Rewind,
}

impl TunnelPurpose {
    /// The default `application_name` of pg_basebackup.
    pub const COPY_APPLICATION: &str = "pg_basebackup";
    /// The `application_name` of a rewind.
    pub const REWIND_APPLICATION: &str = "pg_rewind";

    /// The name by which the primary knows the connection.
    pub fn application_name(self, replica: ReplicaId) -> String {
        match self {
            TunnelPurpose::Stream => replica.standby_name(),
            TunnelPurpose::Copy => format!("{}_copy", replica.standby_name()),
            TunnelPurpose::Rewind => format!("{}_rewind", replica.standby_name()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TunnelReply {
    Accepted,
    Refused(TunnelError),
}

/// Why a stream is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TunnelError {
    #[error("nothing is admitted to the database here")]
    NotAdmitted,
    #[error("the term here is {0}")]
    WrongTerm(Epoch),
    #[error("the primary here is {0}")]
    WrongPrimary(ReplicaId),
    #[error("the replica is not allowed to do this")]
    NotAllowed,
    #[error("the replica does not live on the node that asks")]
    WrongNode,
    #[error("the replica has too many streams")]
    TooMany,
    #[error("the hello could not be read")]
    BadHello,
    /// The instance does not take replication connections now.
    #[error("the primary's instance is not ready: {0}")]
    NotReady(String),
}

impl TunnelError {
    pub fn not_ready(reason: impl std::fmt::Display) -> TunnelError {
        TunnelError::NotReady(reason.to_string().chars().take(REASON_LIMIT_CHARS).collect())
    }

    /// For metrics.
    pub fn name(&self) -> &'static str {
        match self {
            TunnelError::NotAdmitted => "not_admitted",
            // A metric label that operators rely on.
            TunnelError::WrongTerm(_) => "wrong_reign",
            TunnelError::WrongPrimary(_) => "wrong_primary",
            TunnelError::NotAllowed => "not_allowed",
            TunnelError::WrongNode => "wrong_node",
            TunnelError::TooMany => "too_many",
            TunnelError::BadHello => "bad_hello",
            TunnelError::NotReady(_) => "not_ready",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_handshake() {
        quorate_recorded::records!("tunnel")
            .postcard::<TunnelHandshake>("handshake")
            .postcard::<TunnelReply>("reply")
            .check();
    }
}
