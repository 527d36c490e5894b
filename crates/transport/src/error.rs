//! Errors of calls between nodes.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A handler's error, returned to the caller. Safe to show to users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{0}")]
pub struct RpcError(pub String);

impl RpcError {
    pub fn new(text: impl Into<String>) -> Self {
        RpcError(text.into())
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No connection, or it broke before the answer: the call may or may not have been carried out.
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    /// The other side answered with a refusal.
    #[error(transparent)]
    Refused(RpcError),
    /// The deadline passed: the call may or may not have been carried out.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The request exceeds the frame limit; nothing was sent.
    #[error("a message of {0} bytes is larger than is allowed")]
    TooLarge(usize),
}
