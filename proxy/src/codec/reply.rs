//! Builds messages and reads the fields of PostgreSQL's errors and notices.

use super::header::c_string;
use quorate_model::SqlError;

pub use quorate_model::SqlError as ErrorReply;

/// PostgreSQL's wording.
pub fn cancelled() -> SqlError {
    SqlError::cancelled("canceling statement due to user request")
}

/// Starts a message; [`end`] sets its length.
pub fn begin(out: &mut Vec<u8>, tag: u8) -> usize {
    out.push(tag);
    out.extend_from_slice(&[0; 4]);
    out.len() - 4
}

pub fn end(out: &mut [u8], start: usize) {
    let length = (out.len() - start) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// Strings on the wire end at a zero byte, so none may be inside.
pub fn put_c_string(out: &mut Vec<u8>, text: &[u8]) {
    out.extend(text.iter().copied().filter(|b| *b != 0));
    out.push(0);
}

pub const fn ready_for_query(status: u8) -> [u8; 6] {
    [b'Z', 0, 0, 0, 5, status]
}

pub const AUTHENTICATION_OK: [u8; 9] = [b'R', 0, 0, 0, 8, 0, 0, 0, 0];

/// `AuthenticationSASL` (10), `SASLContinue` (11) or `SASLFinal` (12).
pub fn authentication(out: &mut Vec<u8>, kind: u32, body: &[u8]) {
    let start = begin(out, b'R');
    out.extend_from_slice(&kind.to_be_bytes());
    out.extend_from_slice(body);
    end(out, start);
}

pub fn backend_key(out: &mut Vec<u8>, pid: i32, secret: &[u8]) {
    let start = begin(out, b'K');
    out.extend_from_slice(&pid.to_be_bytes());
    out.extend_from_slice(secret);
    end(out, start);
}

pub fn command_complete(tag: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let start = begin(&mut out, b'C');
    put_c_string(&mut out, tag.as_bytes());
    end(&mut out, start);
    out
}

pub fn parameter_status(out: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    let start = begin(out, b'S');
    put_c_string(out, name);
    put_c_string(out, value);
    end(out, start);
}

/// `NegotiateProtocolVersion`: the minor version that will be spoken, and the options we do not know.
pub fn negotiate_version(out: &mut Vec<u8>, minor: u16, unknown_options: &[String]) {
    let start = begin(out, b'v');
    out.extend_from_slice(&(0x0003_0000 | u32::from(minor)).to_be_bytes());
    out.extend_from_slice(&(unknown_options.len() as u32).to_be_bytes());
    for option in unknown_options {
        put_c_string(out, option.as_bytes());
    }
    end(out, start);
}

/// The fields of an ErrorResponse or NoticeResponse body.
pub fn fields(mut body: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (field, rest) = body.split_first()?;
        if *field == 0 {
            return None;
        }
        let (text, rest) = c_string(rest)?;
        body = rest;
        Some((*field, text))
    })
}

/// Copies an ErrorResponse with these fields replaced or added.
pub fn amended(error: &[u8], changes: &[(u8, &[u8])]) -> Vec<u8> {
    let changed = |field: u8| changes.iter().find(|(of, _)| *of == field).map(|(_, text)| *text);
    let mut out = Vec::with_capacity(error.len() + 128);
    let start = begin(&mut out, b'E');
    let kept = fields(error).map(|(of, text)| (of, changed(of).unwrap_or(text)));
    let added = changes.iter().copied().filter(|(of, _)| field(error, *of).is_none());
    for (field, text) in kept.chain(added) {
        out.push(field);
        put_c_string(&mut out, text);
    }
    out.push(0);
    end(&mut out, start);
    out
}

pub fn field(body: &[u8], wanted: u8) -> Option<&[u8]> {
    fields(body).find(|(f, _)| *f == wanted).map(|(_, text)| text)
}

pub fn message(out: &mut Vec<u8>, tag: u8, body: impl FnOnce(&mut Vec<u8>)) {
    let start = begin(out, tag);
    body(out);
    end(out, start);
}

pub fn is_fatal(error: &[u8]) -> bool {
    matches!(field(error, b'V'), Some(b"FATAL" | b"PANIC"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_error_is_amended() {
        let error = b"SFATAL\0C57P01\0Mended\0\0";
        let told = amended(error, &[(b'M', b"gone"), (b'H', b"again")]);
        let told: Vec<_> = fields(&told[5..]).collect();
        let expected: [(u8, &[u8]); 4] =
            [(b'S', b"FATAL"), (b'C', b"57P01"), (b'M', b"gone"), (b'H', b"again")];
        assert_eq!(told, expected);
    }

    #[test]
    fn an_error_has_its_fields() {
        let bytes = SqlError::shutdown("a\0b").fatal().hint("do x").bytes();
        let header = super::super::header::peek(&bytes).unwrap().unwrap();
        assert_eq!(header.total, bytes.len());
        assert_eq!(field(&bytes[5..], b'M'), Some(&b"ab"[..]));
        assert_eq!(field(&bytes[5..], b'V'), Some(&b"FATAL"[..]));
        assert_eq!(field(&bytes[5..], b'H'), Some(&b"do x"[..]));
        assert_eq!(field(&bytes[5..], b'D'), None);
    }
}
