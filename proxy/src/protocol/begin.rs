//! The deferred BEGIN: which statements qualify, its messages and its state. Pure; `relay/begin.rs` explains
//! the method.

use crate::codec::header::c_string;
use crate::codec::reply::message;
use std::sync::LazyLock;
use tokio::time::Instant;

/// Longer texts are never deferred.
const MAX_TEXT: usize = 40;

/// BEGIN before a client message, which runs only if the BEGIN succeeds. It uses and closes the unnamed
/// statement, which the client's BEGIN would have destroyed too.
pub static AHEAD: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut out = Vec::with_capacity(48);
    message(&mut out, b'P', |body| body.extend_from_slice(b"\0BEGIN\0\0\0"));
    message(&mut out, b'B', |body| body.extend_from_slice(&[0; 8]));
    message(&mut out, b'E', |body| body.extend_from_slice(&[0; 5]));
    message(&mut out, b'C', |body| body.extend_from_slice(b"S\0"));
    out
});

/// BEGIN as a request of its own.
pub static ALONE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut out = Vec::with_capacity(16);
    message(&mut out, b'Q', |body| body.extend_from_slice(b"BEGIN\0"));
    out
});

/// Whether a Query is a single BEGIN or START TRANSACTION without options.
#[inline]
pub fn is_plain_begin(text: &[u8]) -> bool {
    // Runs for every Query outside a block.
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
    /// The client believes that the block is open.
    pub pending: bool,
    /// Send the BEGIN alone if no statement follows. Only tests turn this off.
    pub opens_alone: bool,
    /// When to send it alone.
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
    fn only_a_plain_begin_is_deferred() {
        for text in [
            "begin",
            "BEGIN;",
            " Begin Work ;",
            "begin transaction",
            "start  transaction",
            "START TRANSACTION;\n",
        ] {
            assert!(is_plain_begin(format!("{text}\0").as_bytes()), "{text}");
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
            assert!(!is_plain_begin(format!("{text}\0").as_bytes()), "{text}");
        }
        assert!(!is_plain_begin(b"begin"), "not a whole text");
        assert!(!is_plain_begin(b"begin\0x\0"), "something behind it");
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
