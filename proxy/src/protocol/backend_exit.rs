//! Recognises the messages with which a backend exits. They are withheld, because the session may outlive it.

use crate::codec::header::{HEADER_BYTES, peek};
use crate::codec::reply::{field, is_fatal};

/// What the client has seen of its backend's exit.
#[derive(Debug, Default)]
pub struct BackendExit {
    /// An error that ends the session has been passed on.
    pub fatal_sent: bool,
    /// Why its server ends, as PostgreSQL has said it, with the client not told: the session may outlive it.
    pub withheld: Vec<u8>,
}

/// Whether a NoticeResponse is what PostgreSQL says when all its backends have to end at once: after the crash of one, or at
/// an immediate shutdown (`tcop/postgres.c`). Its function is named because a statement can raise any SQLSTATE.
pub fn ends_backend(body: &[u8]) -> bool {
    field(body, b'V') == Some(b"WARNING") && field(body, b'R') == Some(b"quickdie")
}

/// An error after which the backend ends, although the session need not: PostgreSQL is going down, or this backend was told
/// to go.
pub fn ends_only_backend(body: &[u8]) -> bool {
    is_fatal(body) && matches!(field(body, b'C'), Some(b"57P01" | b"57P02" | b"57P03"))
}

/// Why its backend ended, among what the client was not told. It may be told at any time: the words are PostgreSQL's own, and
/// say nothing of what is in the database.
pub fn farewell(mut rest: &[u8]) -> Option<&[u8]> {
    while let Ok(Some(header)) = peek(rest)
        && header.total <= rest.len()
    {
        let (message, more) = rest.split_at(header.total);
        let body = &message[HEADER_BYTES..];
        if header.tag == b'N' && ends_backend(body) || header.tag == b'E' && ends_only_backend(body) {
            return Some(message);
        }
        rest = more;
    }
    None
}
