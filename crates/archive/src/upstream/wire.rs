//! The few messages of PostgreSQL's replication protocol that a standby needs. Pure.

use bytes::Buf;
use quorate_model::{Lsn, Timeline};
use quorate_pg_wire::{error_response, message_of};

/// The limit is far above a standby's commands and reports.
pub const MESSAGE_LIMIT_BYTES: usize = 10_000;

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

pub fn ready() -> Vec<u8> {
    message_of(b'Z', &[b"I"])
}

pub fn complete(tag: &str) -> Vec<u8> {
    message_of(b'C', &[tag.as_bytes(), b"\0"])
}

pub fn welcome(major: u32) -> Vec<u8> {
    let version = message_of(b'S', &[format!("server_version\0{major}.0\0").as_bytes()]);
    [message_of(b'R', &[&[0; 4]]), version, message_of(b'K', &[&[0; 8]]), ready()].concat()
}

pub fn refusal(sqlstate: &str, text: &str) -> Vec<u8> {
    [error_response("ERROR", sqlstate, text), ready()].concat()
}

/// A whole result of one row, with columns of type text.
pub fn row(tag: &str, columns: &[(&str, &str)]) -> Vec<u8> {
    const TEXT: [u8; 19] = [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 25, 255, 255, 255, 255, 255, 255, 0, 0];
    let count = (columns.len() as u16).to_be_bytes();
    let mut description = Vec::new();
    let mut values = Vec::new();
    for (name, value) in columns {
        description.extend([name.as_bytes(), &TEXT].concat());
        values.extend([&(value.len() as u32).to_be_bytes(), value.as_bytes()].concat());
    }
    [message_of(b'T', &[&count, &description]), message_of(b'D', &[&count, &values]), complete(tag)].concat()
}

/// The time of sending is left out, because the standby only shows it.
pub fn log_data(at: Lsn, end: Lsn, bytes: &[u8]) -> Vec<u8> {
    message_of(b'd', &[b"w", &at.0.to_be_bytes(), &end.0.to_be_bytes(), &[0; 8], bytes])
}

/// It asks for a report.
pub fn keepalive(end: Lsn) -> Vec<u8> {
    message_of(b'd', &[b"k", &end.0.to_be_bytes(), &[0; 8], &[1]])
}

/// The positions flushed and replayed from a standby's report.
pub fn reported(copy_data: &[u8]) -> Option<(Lsn, Lsn)> {
    let mut positions = copy_data.strip_prefix(b"r")?.get(8..24)?;
    Some((Lsn(positions.get_u64()), Lsn(positions.get_u64())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{BufMut, BytesMut};
    use proptest::prelude::*;
    use quorate_pg_wire::split_message;

    proptest! {
        #![proptest_config(crate::samples::config())]
        #[test]
        fn a_command_is_found_once_all_of_it_has_come(lsn: u64, timeline: u32, slot in "(SLOT \"r[0-9]\" )?", rest: Vec<u8>) {
            let query = format!("START_REPLICATION {slot}{} TIMELINE {timeline}\0", Lsn(lsn));
            let bytes = message_of(b'Q', &[query.as_bytes()]);
            let mut buffer = BytesMut::new();
            for byte in bytes {
                prop_assert_eq!(split_message(&mut buffer, MESSAGE_LIMIT_BYTES)?, None);
                buffer.put_u8(byte);
            }
            buffer.put_slice(&rest);
            let (kind, body) = split_message(&mut buffer, MESSAGE_LIMIT_BYTES)?.unwrap();
            let command = StandbyCommand::Stream(Lsn(lsn), Timeline(timeline));
            prop_assert_eq!((kind, StandbyCommand::parse(&body), &buffer[..]), (b'Q', Some(command), &rest[..]));
            while let Ok(Some((_, body))) = split_message(&mut buffer, MESSAGE_LIMIT_BYTES) {
                prop_assert_eq!(StandbyCommand::parse(&body), None);
            }
        }
    }
}
