//! Answers given without a server: the error that a lost transaction, or a wait in vain, ends with.
//!
//! A client that was in a transaction block still is in one, a failed one, until it ends it: as with any error of
//! Postgres. Told that it is in none, one that does not look (a script, a queue of requests) would have what it sends next
//! committed one by one. The next server is put into the same state (`wire/inquiry.rs`, `failing`). Where what was lost may
//! have ended the block, the client is in none.

/// What the client is still to be told, by either protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Abort {
    /// This error, in answer to its next request.
    Next { error: Vec<u8>, in_block: bool },
    /// It was told; everything up to its Sync is dropped.
    SkipToSync { in_block: bool },
}

/// What to do with one message of the client.
pub enum LocalReply {
    Drop,
    /// The error and that it may go on, in a block that has failed or outside of any.
    Whole {
        error: Vec<u8>,
        in_block: bool,
    },
    /// The error; the rest of the batch is skipped.
    Begin {
        error: Vec<u8>,
        in_block: bool,
    },
    Ready {
        in_block: bool,
    },
    /// What Postgres would say, whatever became of the transaction; the error is still to be told.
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
    /// What the client is still to be told of a lost transaction.
    pub pending: Option<Abort>,
    /// The server at hand was put into a block that has failed, for one that was lost with another server.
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
            // Drivers close statements on the way and do not look at the answer (tokio-postgres): the error of a lost block
            // would be overlooked, and its COMMIT answered as that of a block whose failure is known.
            (b'C', Some(Abort::Next { in_block: true, .. })) if whole => LocalReply::Closed,
            (b'S', Some(Abort::Next { in_block: true, .. })) => LocalReply::Synced,
            (b'Q' | b'F' | b'S', Some(Abort::Next { error, in_block })) => {
                LocalReply::Whole { error: std::mem::take(error), in_block: *in_block && !ends }
            }
            (b'P' | b'B' | b'E' | b'D' | b'C', Some(Abort::Next { error, in_block })) => {
                LocalReply::Begin { error: std::mem::take(error), in_block: *in_block && !ends }
            }
            (b'S', Some(Abort::SkipToSync { in_block })) => LocalReply::Ready { in_block: *in_block },
            (b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F', Some(Abort::SkipToSync { in_block })) => {
                *in_block &= !ends;
                LocalReply::Drop
            }
            _ => LocalReply::Invalid,
        }
    }
}
