//! Checks lengths, and takes whole messages from a buffer or a blocking stream.

use bytes::{BufMut, Bytes, BytesMut};
use std::io;

const LENGTH_BYTES: usize = 4;
/// A header has the kind and the length.
pub const HEADER_BYTES: usize = 1 + LENGTH_BYTES;
/// PostgreSQL's `MAX_STARTUP_PACKET_LENGTH`.
pub const MAX_STARTUP_BYTES: usize = 10_000;

/// A length is impossible or above the limit, so the rest of the stream cannot be framed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of type {kind:#04x} claims a length of {length} bytes")]
pub struct Malformed {
    /// The kind of a startup packet is 0.
    pub kind: u8,
    pub length: u32,
}

impl From<Malformed> for io::Error {
    fn from(malformed: Malformed) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, malformed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub kind: u8,
    pub body_bytes: usize,
}

impl FrameHeader {
    /// `limit` is the largest length that the header may state.
    #[inline]
    pub fn parse(header: [u8; HEADER_BYTES], limit: usize) -> Result<FrameHeader, Malformed> {
        let [kind, word @ ..] = header;
        let length = u32::from_be_bytes(word);
        if !(LENGTH_BYTES..=limit).contains(&(length as usize)) {
            return Err(Malformed { kind, length });
        }
        Ok(FrameHeader { kind, body_bytes: length as usize - LENGTH_BYTES })
    }
}

/// Returns how many bytes follow the length of a startup packet. They include at least its code.
pub fn startup_body_length(word: [u8; LENGTH_BYTES]) -> Result<usize, Malformed> {
    let length = u32::from_be_bytes(word);
    if !(2 * LENGTH_BYTES..=MAX_STARTUP_BYTES).contains(&(length as usize)) {
        return Err(Malformed { kind: 0, length });
    }
    Ok(length as usize - LENGTH_BYTES)
}

/// Takes the next message's kind and body from the buffer, once all of it has arrived.
pub fn split_message(buffer: &mut BytesMut, limit: usize) -> Result<Option<(u8, Bytes)>, Malformed> {
    let Some(header) = buffer.first_chunk().copied() else { return Ok(None) };
    let header = FrameHeader::parse(header, limit)?;
    Ok(split_body(buffer, HEADER_BYTES, header.body_bytes).map(|body| (header.kind, body)))
}

/// Takes a startup packet from the buffer, once all of it has arrived. The result begins with the code.
pub fn split_startup(buffer: &mut BytesMut) -> Result<Option<Bytes>, Malformed> {
    let Some(word) = buffer.first_chunk().copied() else { return Ok(None) };
    Ok(split_body(buffer, LENGTH_BYTES, startup_body_length(word)?))
}

fn split_body(buffer: &mut BytesMut, start: usize, length: usize) -> Option<Bytes> {
    (buffer.len() >= start + length).then(|| buffer.split_to(start + length).freeze().slice(start..))
}

/// Replaces `body` with that of the next message, and returns its kind.
pub fn read_blocking(stream: &mut impl io::Read, limit: usize, body: &mut Vec<u8>) -> io::Result<u8> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header)?;
    let header = FrameHeader::parse(header, limit)?;
    body.resize(header.body_bytes, 0);
    stream.read_exact(body)?;
    Ok(header.kind)
}

pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    message_of(kind, &[body])
}

/// Builds a message whose body consists of these parts.
pub fn message_of(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length = LENGTH_BYTES + parts.iter().map(|part| part.len()).sum::<usize>();
    let mut bytes = Vec::with_capacity(1 + length);
    bytes.put_u8(kind);
    bytes.put_u32(length as u32);
    parts.iter().for_each(|part| bytes.put_slice(part));
    bytes
}
