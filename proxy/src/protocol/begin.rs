//! The messages by which a transaction block is opened. Pure.

use crate::codec::header::c_string;
use crate::codec::reply::message;
use std::sync::LazyLock;
use tokio::time::Instant;

/// Longer ones are none.
const MAX_TEXT: usize = 40;

/// Opens a block in front of a message of the client; nothing of that is carried out unless the block is open. The unnamed
/// statement is used, and closed: a BEGIN of the client's own would have ended it too.
pub static AHEAD: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut out = Vec::with_capacity(48);
    message(&mut out, b'P', |body| body.extend_from_slice(b"\0BEGIN\0\0\0"));
    message(&mut out, b'B', |body| body.extend_from_slice(&[0; 8]));
    message(&mut out, b'E', |body| body.extend_from_slice(&[0; 5]));
    message(&mut out, b'C', |body| body.extend_from_slice(b"S\0"));
    out
});

/// Opens a block, and says so.
pub static ALONE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut out = Vec::with_capacity(16);
    message(&mut out, b'Q', |body| body.extend_from_slice(b"BEGIN\0"));
    out
});

/// Whether the text of a Query opens a transaction block as the session's settings have it, and does nothing else.
#[inline]
pub fn opens_plainly(text: &[u8]) -> bool {
    // Asked of every Query outside a block.
    text.len() <= MAX_TEXT && is_plain(text)
}

fn is_plain(text: &[u8]) -> bool {
    let Some((text, [])) = c_string(text) else { return false };
    let text = text.trim_ascii();
    let text = text.strip_suffix(b";").unwrap_or(text);
    let mut words = text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let is =
        |word: Option<&[u8]>, text: &str| word.is_some_and(|word| word.eq_ignore_ascii_case(text.as_bytes()));
    let first = words.next();
    if is(first, "start") {
        return is(words.next(), "transaction") && words.next().is_none();
    }
    let second = words.next();
    let more = second.is_none() || is(second, "work") || is(second, "transaction");
    is(first, "begin") && more && words.next().is_none()
}

/// A BEGIN that the proxy answered and the backend has not received yet.
#[derive(Debug)]
pub struct DeferredBegin {
    /// The client was told that it is in a transaction block, and its server has yet to open it.
    pub pending: bool,
    /// It does when no statement follows for a moment.
    pub opens_alone: bool,
    /// When it is opened, should nothing else be sent.
    pub open_at: Option<Instant>,
}

impl Default for DeferredBegin {
    fn default() -> Self {
        DeferredBegin { pending: false, opens_alone: true, open_at: None }
    }
}

impl DeferredBegin {
    /// Whether the BEGIN must be sent before a client message with this tag.
    #[inline]
    pub fn goes_before(&self, tag: u8) -> bool {
        self.pending && matches!(tag, b'Q' | b'P' | b'B' | b'E' | b'D' | b'C' | b'F' | b'S')
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::codec::header::peek;

    #[test]
    fn only_a_plain_begin_is_one() {
        for text in [
            "begin",
            "BEGIN;",
            " Begin Work ;",
            "begin transaction",
            "start  transaction",
            "START TRANSACTION;\n",
        ] {
            assert!(opens_plainly(format!("{text}\0").as_bytes()), "{text}");
        }
        for text in [
            "begin isolation level serializable",
            "begin read only",
            "begin; select 1",
            "begin;;",
            "begin work transaction",
            "start",
            "start work",
            "beginning",
            "begin -- well",
            "/* */ begin",
            "select 1",
            "",
        ] {
            assert!(!opens_plainly(format!("{text}\0").as_bytes()), "{text}");
        }
        assert!(!opens_plainly(b"begin"), "not a whole text");
        assert!(!opens_plainly(b"begin\0x\0"), "something behind it");
    }

    #[test]
    fn messages_are_framed() {
        for (bytes, tags) in [(&AHEAD[..], "PBEC"), (&ALONE[..], "Q")] {
            let mut seen = String::new();
            let mut rest = bytes;
            while let Some(header) = peek(rest).unwrap() {
                seen.push(header.tag as char);
                rest = &rest[header.total..];
            }
            assert!(rest.is_empty());
            assert_eq!(seen, tags);
        }
    }
}
