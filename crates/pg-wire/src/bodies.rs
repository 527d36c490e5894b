//! Builds and reads the messages that several components share.

use crate::frame::message;
use bytes::{Buf, BytesMut};
use postgres_protocol::message::frontend;
use std::io;

/// The code of a `StartupMessage`.
pub const PROTOCOL_3_0: u32 = 3 << 16;

/// Fails if a parameter contains a zero byte.
pub fn startup_message<'a>(parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> io::Result<Vec<u8>> {
    let mut packet = BytesMut::new();
    frontend::startup_message(parameters, &mut packet)?;
    Ok(packet.into())
}

/// Reads the names and values that follow the code of a `StartupMessage`.
pub fn startup_parameters(list: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let mut words = list.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let mut parameters = Vec::new();
    loop {
        match words.next()? {
            [] => return Some(parameters),
            name => parameters.push((name, words.next()?)),
        }
    }
}

/// Fails if the text contains a zero byte.
pub fn query(text: &str) -> io::Result<Vec<u8>> {
    let mut packet = BytesMut::new();
    frontend::query(text, &mut packet)?;
    Ok(packet.into())
}

pub fn error_response(severity: &str, sqlstate: &str, text: &str) -> Vec<u8> {
    let text = text.replace('\0', "");
    message(b'E', format!("S{severity}\0V{severity}\0C{sqlstate}\0M{text}\0\0").as_bytes())
}

/// Finds a field in the body of an `ErrorResponse`, which may be cut short.
pub fn error_field(body: &[u8], letter: u8) -> Option<String> {
    let field = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[letter]))?;
    Some(String::from_utf8_lossy(field).into_owned())
}

/// Finds a value in the body of a `DataRow`. Returns `None` if it is NULL or missing.
pub fn column(mut row: &[u8], index: usize) -> Option<&[u8]> {
    if index >= usize::from(row.try_get_u16().ok()?) {
        return None;
    }
    for _ in 0..index {
        let length = usize::try_from(row.try_get_i32().ok()?).unwrap_or(0);
        row = row.get(length..)?;
    }
    let length = usize::try_from(row.try_get_i32().ok()?).ok()?;
    row.get(..length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_of_a_row() {
        let mut row = vec![0, 3];
        row.extend([0, 0, 0, 2, b'4', b'2']);
        row.extend([0xff, 0xff, 0xff, 0xff]);
        row.extend([0, 0, 0, 1, b'7']);
        assert_eq!(
            [0, 1, 2, 3].map(|index| column(&row, index)),
            [Some(&b"42"[..]), None, Some(&b"7"[..]), None]
        );
        assert_eq!(column(&row[..5], 0), None);
    }
}
