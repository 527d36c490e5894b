//! Replaces the one query of `pg_dump` that could run a function of a table's owner.
//!
//! Before version 18 it reads each sequence by its name, without a lock. The owner could give that name to a table
//! meanwhile, and the planner would then call the functions in that table's indexes.

use super::wire::{MAX_MESSAGE_BYTES, ServerIo};
use quorate_pg_wire::{message, message_of, read_message};
use std::io;
use tokio::io::AsyncWriteExt;

const READ_SEQUENCE: &[u8] = b"SELECT last_value, is_called FROM ";
/// The longest queries list the OIDs of all tables.
const MAX_QUERY_BYTES: usize = 256 << 20;

/// Relays a connection of `pg_dump` until either side closes it.
pub async fn relay_dump(program: impl ServerIo, server: impl ServerIo) -> io::Result<()> {
    let (mut from_program, mut to_program) = tokio::io::split(program);
    let (from_server, mut to_server) = tokio::io::split(server);
    let mut from_server = tokio::io::BufReader::with_capacity(MAX_MESSAGE_BYTES, from_server);
    let queries = async {
        loop {
            let (kind, body) = read_message(&mut from_program, MAX_QUERY_BYTES).await?;
            to_server.write_all(&guarded(kind, &body)).await?;
            to_server.flush().await?;
        }
    };
    tokio::select! {
        ended = queries => ended,
        copied = tokio::io::copy_buf(&mut from_server, &mut to_program) => copied.map(drop),
    }
}

fn guarded(kind: u8, body: &[u8]) -> Vec<u8> {
    let name = body.strip_prefix(READ_SEQUENCE).and_then(|rest| rest.strip_suffix(b"\0"));
    let Some(name) = name.filter(|_| kind == b'Q') else { return message(kind, body) };
    // The name is in the dump's encoding, which need not be UTF-8.
    let hex = String::from_iter(name.iter().map(|byte| format!("{byte:02x}")));
    message_of(kind, &[include_str!("sequence.sql").replace("{name}", &hex).as_bytes(), b"\0"])
}
