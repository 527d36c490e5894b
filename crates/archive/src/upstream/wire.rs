//! The few messages of PostgreSQL's replication protocol that a standby needs. Pure.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_model::{Lsn, Timeline};
use std::io;

/// Far above a standby's startup packet, commands and reports.
const MESSAGE_LIMIT_BYTES: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyCommand {
    Identify,
    History(Timeline),
    Stream(Lsn, Timeline),
}

impl StandbyCommand {
    pub fn parse(query: &[u8]) -> Option<StandbyCommand> {
        let text = std::str::from_utf8(query).ok()?.trim_end_matches(['\0', ';']);
        Some(match *Vec::from_iter(text.split_whitespace()).as_slice() {
            ["IDENTIFY_SYSTEM"] => StandbyCommand::Identify,
            ["TIMELINE_HISTORY", timeline] => StandbyCommand::History(Timeline(timeline.parse().ok()?)),
            // A slot's name may stand in between. The archive needs none.
            ["START_REPLICATION", .., from, "TIMELINE", timeline] => {
                StandbyCommand::Stream(from.parse().ok()?, Timeline(timeline.parse().ok()?))
            }
            _ => return None,
        })
    }
}

/// Takes the next whole message out of the buffer, with its kind. The first of a connection has none, and gets 0.
pub fn split_message(buffer: &mut BytesMut, is_first: bool) -> io::Result<Option<(u8, Bytes)>> {
    let head = usize::from(!is_first);
    let Some(length) = buffer.get(head..head + 4).map(|mut length| length.get_u32() as usize) else {
        return Ok(None);
    };
    if !(4..=MESSAGE_LIMIT_BYTES).contains(&length) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let kind = if is_first { 0 } else { buffer[0] };
    Ok((buffer.len() >= head + length)
        .then(|| (kind, buffer.split_to(head + length).freeze().slice(head + 4..))))
}

pub fn message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length = 4 + parts.iter().map(|part| part.len()).sum::<usize>();
    let mut bytes = Vec::with_capacity(1 + length);
    bytes.put_u8(kind);
    bytes.put_u32(length as u32);
    parts.iter().for_each(|part| bytes.put_slice(part));
    bytes
}

pub fn ready() -> Vec<u8> {
    message(b'Z', &[b"I"])
}

pub fn complete(tag: &str) -> Vec<u8> {
    message(b'C', &[tag.as_bytes(), b"\0"])
}

pub fn welcome(major: u32) -> Vec<u8> {
    let version = message(b'S', &[format!("server_version\0{major}.0\0").as_bytes()]);
    [message(b'R', &[&[0; 4]]), version, message(b'K', &[&[0; 8]]), ready()].concat()
}

pub fn refusal(sqlstate: &str, text: &str) -> Vec<u8> {
    [message(b'E', &[format!("SERROR\0C{sqlstate}\0M{text}\0\0").as_bytes()]), ready()].concat()
}

/// A whole result of one row, with columns of type text.
pub fn row(tag: &str, columns: &[(&str, &str)]) -> Vec<u8> {
    const TEXT: [u8; 19] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 25, 255, 255, 255, 255, 255, 255, 0, 0];
    let count = (columns.len() as u16).to_be_bytes();
    let (mut description, mut values) = (Vec::new(), Vec::new());
    for (name, value) in columns {
        description.extend([name.as_bytes(), &TEXT].concat());
        values.extend([&(value.len() as u32).to_be_bytes(), value.as_bytes()].concat());
    }
    [message(b'T', &[&count, &description]), message(b'D', &[&count, &values]), complete(tag)].concat()
}

/// The time of sending is left out, because the standby only shows it.
pub fn log_data(at: Lsn, end: Lsn, bytes: &[u8]) -> Vec<u8> {
    message(b'd', &[b"w", &at.0.to_be_bytes(), &end.0.to_be_bytes(), &[0; 8], bytes])
}

/// It asks for a report.
pub fn keepalive(end: Lsn) -> Vec<u8> {
    message(b'd', &[b"k", &end.0.to_be_bytes(), &[0; 8], &[1]])
}

/// The positions flushed and replayed from a standby's report.
pub fn reported(copy_data: &[u8]) -> Option<(Lsn, Lsn)> {
    let mut positions = copy_data.strip_prefix(b"r")?.get(8..24)?;
    Some((Lsn(positions.get_u64()), Lsn(positions.get_u64())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(crate::samples::config())]
        #[test]
        fn a_command_is_found_once_all_of_it_has_come(lsn: u64, timeline: u32, slot in "(SLOT \"r[0-9]\" )?", rest: Vec<u8>) {
            let query = format!("START_REPLICATION {slot}{} TIMELINE {timeline}\0", Lsn(lsn));
            let (bytes, mut buffer) = (message(b'Q', &[query.as_bytes()]), BytesMut::new());
            for byte in bytes {
                prop_assert_eq!(split_message(&mut buffer, false)?, None);
                buffer.put_u8(byte);
            }
            buffer.put_slice(&rest);
            let (kind, body) = split_message(&mut buffer, false)?.unwrap();
            let command = StandbyCommand::Stream(Lsn(lsn), Timeline(timeline));
            prop_assert_eq!((kind, StandbyCommand::parse(&body), &buffer[..]), (b'Q', Some(command), &rest[..]));
            while let Ok(Some((_, body))) = split_message(&mut buffer, false) {
                prop_assert_eq!(StandbyCommand::parse(&body), None);
            }
        }
    }
}
