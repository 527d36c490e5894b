//! Runs restore steps on a new backend.

use super::attach::ServerGreeting;
use crate::codec::gate_message::{GATE_MESSAGE_TAG, GateMessage};
use crate::codec::header::{HEADER_BYTES, c_string};
use crate::codec::reply::{field, is_fatal};
use crate::config::{ATTACH_DEADLINE, MAX_RESTORE_REPLY_BYTES};
use crate::pipe::buffer::{MessageBuffer, NextMessage};
use crate::pipe::stream::Stream;
use crate::protocol::restore::RestoreStep;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// The backend is gone or does not answer.
    Lost,
    /// A step failed: its description and the server's message.
    Refused { what: String, why: String },
}

/// Adds reported parameters and trailing output to `answer`. Returns the statements that could not be
/// prepared.
pub async fn restore(
    stream: &mut Stream,
    answer: &mut ServerGreeting,
    all: &[RestoreStep],
) -> Result<Vec<Box<[u8]>>, RestoreError> {
    if all.is_empty() {
        return Ok(Vec::new());
    }
    timeout(ATTACH_DEADLINE, run_steps(stream, answer, all)).await.unwrap_or(Err(RestoreError::Lost))
}

async fn run_steps(
    stream: &mut Stream,
    answer: &mut ServerGreeting,
    all: &[RestoreStep],
) -> Result<Vec<Box<[u8]>>, RestoreError> {
    // One write saves round trips. The replies fit into the socket buffer.
    let bytes: Vec<u8> = all.iter().flat_map(|step| step.bytes.iter().copied()).collect();
    stream.write_all(&bytes).await.map_err(|_| RestoreError::Lost)?;
    stream.flush().await.map_err(|_| RestoreError::Lost)?;
    let mut buffer = MessageBuffer::default();
    let mut taken = std::mem::take(&mut answer.rest);
    let mut steps = all.iter();
    let mut step = steps.next();
    let (mut failed, mut read) = (Vec::new(), 0);
    loop {
        while !taken.is_empty() {
            let space = buffer.space();
            let n = space.len().min(taken.len());
            space[..n].copy_from_slice(&taken[..n]);
            buffer.fill(n);
            taken.drain(..n);
        }
        let Some(current) = step else {
            answer.rest.extend_from_slice(buffer.unprocessed());
            return Ok(failed);
        };
        let header = match buffer.front(|_| true).map_err(|_| RestoreError::Lost)? {
            NextMessage::Whole(header) => header,
            NextMessage::Nothing => {
                let n = stream.read(buffer.space()).await.map_err(|_| RestoreError::Lost)?;
                read += n;
                if n == 0 || read > MAX_RESTORE_REPLY_BYTES {
                    return Err(RestoreError::Lost);
                }
                buffer.fill(n);
                continue;
            }
            NextMessage::Large(_) | NextMessage::Part(_) => return Err(RestoreError::Lost),
        };
        let message = &buffer.unprocessed()[..header.total];
        let body = &message[HEADER_BYTES..];
        match header.tag {
            b'Z' if current.fails && body != b"E" => return Err(RestoreError::Lost),
            b'Z' => step = steps.next(),
            b'S' => {
                if let Some((name, rest)) = c_string(body)
                    && let Some((value, _)) = c_string(rest)
                {
                    answer.params.push((name.to_vec(), value.to_vec()));
                }
            }
            // LISTEN is already in effect.
            b'A' => answer.rest.extend_from_slice(message),
            b'E' if is_fatal(body) => return Err(RestoreError::Lost),
            b'E' if current.fails => {}
            b'E' if current.statement.is_some() => failed.extend(current.statement.clone()),
            b'E' => {
                let why = String::from_utf8_lossy(field(body, b'M').unwrap_or_default()).into_owned();
                return Err(RestoreError::Refused { what: current.description.clone(), why });
            }
            // The gate reports the effects of the restore steps themselves.
            GATE_MESSAGE_TAG
                if matches!(
                    GateMessage::parse(body),
                    Some(GateMessage::Executed(_) | GateMessage::Holds { .. })
                ) => {}
            GATE_MESSAGE_TAG => return Err(RestoreError::Lost),
            _ => {}
        }
        buffer.remove(header.total);
    }
}
