//! The error owed to a client whose transaction was lost or whose wait for a backend failed.
//!
//! As after any PostgreSQL error, a client in a transaction block stays in a failed block until it ends it.
//! Otherwise a client that ignores errors would autocommit its remaining statements. The next backend is put
//! into the same state ([`failing`](super::restore::failing)). If the lost request was meant to end the
//! block, the client is outside it.

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingError {
    /// The reply to the client's next request.
    Next { error: Vec<u8>, in_block: bool },
    /// The error was sent; messages are dropped until Sync.
    SkipToSync { in_block: bool },
}

/// What to do with one message of the client.
pub enum LocalReply {
    Drop,
    /// Send the error and ReadyForQuery.
    Whole {
        error: Vec<u8>,
        in_block: bool,
    },
    /// Send the error and skip the rest of the batch.
    Begin {
        error: Vec<u8>,
        in_block: bool,
    },
    Ready {
        in_block: bool,
    },
    /// Acknowledge a Close, or with `Synced` a Sync. The error stays pending.
    Closed,
    Synced,
    /// The message needs a backend.
    NeedsBackend,
    Terminate,
    Invalid,
}

/// What remains of a transaction that was lost with its backend.
#[derive(Debug, Default)]
pub struct FailedBlock {
    pub pending: Option<PendingError>,
    /// The current backend was put into a failed block in place of the lost transaction.
    pub restored: bool,
}

impl FailedBlock {
    /// `whole`: the entire message is buffered. `ends`: it is meant to end the transaction block.
    pub fn on_client_message(&mut self, tag: u8, whole: bool, ends: bool) -> LocalReply {
        match (tag, &mut self.pending) {
            // Data of a COPY that has failed; and a Flush, which has no answer of its own.
            (b'd' | b'c' | b'f' | b'H', _) => LocalReply::Drop,
            (b'X', _) => LocalReply::Terminate,
            (b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'S' | b'F', None) => LocalReply::NeedsBackend,
            // tokio-postgres ignores the reply to a Close. It would miss the error, and its COMMIT would then
            // roll back without one.
            (b'C', Some(PendingError::Next { in_block: true, .. })) if whole => LocalReply::Closed,
            (b'S', Some(PendingError::Next { in_block: true, .. })) => LocalReply::Synced,
            (b'Q' | b'F' | b'S', Some(PendingError::Next { error, in_block })) => {
                LocalReply::Whole { error: std::mem::take(error), in_block: *in_block && !ends }
            }
            (b'P' | b'B' | b'E' | b'D' | b'C', Some(PendingError::Next { error, in_block })) => {
                LocalReply::Begin { error: std::mem::take(error), in_block: *in_block && !ends }
            }
            (b'S', Some(PendingError::SkipToSync { in_block })) => LocalReply::Ready { in_block: *in_block },
            (b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F', Some(PendingError::SkipToSync { in_block })) => {
                *in_block &= !ends;
                LocalReply::Drop
            }
            _ => LocalReply::Invalid,
        }
    }
}
