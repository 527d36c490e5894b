//! Runs `IDENTIFY_SYSTEM`, which has the timeline of the last replayed record. SQL offers only that of the last
//! restartpoint, which may be too old, or of the requested stream, which may be too new. A tunnel also admits this
//! command, but no SQL.
//!
//! The driver has no replication mode, so the few messages are sent directly.

use super::error::InstanceError;
use super::paths::SOCKET_NAME;
use super::settings::SUPERUSER;
use quorate_model::{Lsn, Timeline};
use quorate_pg_wire::{column, error_field, message, query, read_message, startup_message};
use std::io;
use std::path::Path;
use std::str::FromStr;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

const WHAT: &str = "IDENTIFY_SYSTEM";
const TIMELINE_COLUMN: usize = 1;
const LSN_COLUMN: usize = 2;
/// The answers are a few hundred bytes.
const MESSAGE_LIMIT_BYTES: usize = 64 * 1024;
/// Parameters, key, description, row: far fewer than this.
const MESSAGES_LIMIT: usize = 64;

/// Asks for the timeline: on a standby that of the last replayed record, on a primary the current one.
pub async fn timeline(sockets: &Path) -> Result<Timeline, InstanceError> {
    identify(sockets, TIMELINE_COLUMN).await.map(Timeline)
}

/// Asks a primary for the end of its flushed WAL.
pub async fn flushed_lsn(sockets: &Path) -> Result<Lsn, InstanceError> {
    identify(sockets, LSN_COLUMN).await
}

async fn identify<T: FromStr>(sockets: &Path, wanted_column: usize) -> Result<T, InstanceError> {
    let mut stream = quorate_transport::connect_unlinked(&sockets.join(SOCKET_NAME)).await.map_err(failed)?;
    let parameters = [("user", SUPERUSER), ("replication", "true"), ("application_name", "pg_basebackup")];
    stream.write_all(&startup_message(parameters).map_err(failed)?).await.map_err(failed)?;
    read_until(&mut stream, b'Z').await?;
    stream.write_all(&query("IDENTIFY_SYSTEM").map_err(failed)?).await.map_err(failed)?;
    let row = read_until(&mut stream, b'D').await?;
    // The server logs a lost connection unless it can send its whole answer, and then gets Terminate.
    read_until(&mut stream, b'Z').await?;
    let _ = stream.write_all(&message(b'X', b"")).await;
    column(&row, wanted_column)
        .and_then(|text| str::from_utf8(text).ok()?.parse().ok())
        .ok_or_else(|| unexpected("the row lacks a value"))
}

/// Reads messages up to the first of this kind and returns its body.
async fn read_until(stream: &mut UnixStream, wanted: u8) -> Result<Vec<u8>, InstanceError> {
    for _ in 0..MESSAGES_LIMIT {
        let (kind, body) = read_message(stream, MESSAGE_LIMIT_BYTES).await.map_err(failed)?;
        if kind == b'E' {
            return Err(refusal(&body));
        }
        if kind == wanted {
            return Ok(body);
        }
    }
    Err(unexpected("too many messages"))
}

fn failed(error: io::Error) -> InstanceError {
    match error.kind() {
        io::ErrorKind::InvalidData => unexpected(&error.to_string()),
        _ => InstanceError::Lost { what: WHAT },
    }
}

fn refusal(body: &[u8]) -> InstanceError {
    let field = |letter| error_field(body, letter).unwrap_or_default();
    InstanceError::Sql { what: WHAT, sqlstate: field(b'C'), message: field(b'M') }
}

fn unexpected(detail: &str) -> InstanceError {
    InstanceError::Protocol { what: WHAT, detail: detail.to_owned() }
}
