//! The buffer for one direction of a session.
//!
//! ```text
//! 0 .. (written) .. sent .. (to write) .. processed .. (to process) .. filled .. (free)
//! ```
//! A message is *processed* whole, or in parts if it exceeds the buffer. Processed bytes are known to the
//! tracker and will be sent; unprocessed bytes can still be held, replaced or dropped. Tracker and receiver
//! therefore agree wherever a session is interrupted.
//!
//! Offsets such as [`MessageBuffer::received`] count from the start of the input stream.
//! [`MessageBuffer::show_until`] hides later bytes from processing.
//!
//! Memory comes from a per-thread pool and returns there when empty, so idle sessions hold none.

use crate::codec::header::{BadLength, HEADER_BYTES, Header, peek};
use std::cell::RefCell;

/// Capacity of a pooled buffer: several reads of what Postgres flushes at a time (8 KiB).
pub const BUFFER_BYTES: usize = 32 * 1024;
/// The buffer grows up to this size for a message that must be read whole.
pub const MAX_WHOLE_BYTES: usize = 1024 * 1024;
/// Of a message beyond that size, this much is read before it is processed, so that its names are known.
const LARGE_START_BYTES: usize = BUFFER_BYTES / 2;
/// Free buffers that a thread keeps.
const MAX_POOLED: usize = 64;

thread_local! {
    static POOL: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

fn take_buffer() -> Box<[u8]> {
    POOL.with_borrow_mut(Vec::pop).unwrap_or_else(|| vec![0; BUFFER_BYTES].into_boxed_slice())
}

fn give_back(buffer: Box<[u8]>) {
    if buffer.len() == BUFFER_BYTES {
        POOL.with_borrow_mut(|pool| {
            if pool.len() < MAX_POOLED {
                pool.push(buffer);
            }
        });
    }
}

/// The start of the unprocessed bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextMessage {
    /// More bytes are needed.
    Nothing,
    /// A whole message.
    Whole(Header),
    /// The start of a message that exceeds the buffer. [`MessageBuffer::begin_large`] must follow.
    Large(Header),
    /// The next bytes of a large message: as many as there are.
    Part(usize),
}

#[derive(Debug)]
pub struct MessageBuffer {
    data: Box<[u8]>,
    sent: usize,
    processed: usize,
    filled: usize,
    /// Unprocessed bytes of the current large message.
    left: usize,
    /// Capacity that the message at the front needs.
    wanted: usize,
    /// Stream offset of the first unprocessed byte.
    position: u64,
    /// Bytes that were ever forwarded or inserted.
    output: u64,
    /// Stream offset of the first hidden byte.
    shown: u64,
}

impl Default for MessageBuffer {
    fn default() -> Self {
        MessageBuffer {
            data: Box::default(),
            sent: 0,
            processed: 0,
            filled: 0,
            left: 0,
            wanted: 0,
            position: 0,
            output: 0,
            shown: u64::MAX,
        }
    }
}

impl MessageBuffer {
    pub fn unsent(&self) -> &[u8] {
        &self.data[self.sent..self.processed]
    }

    pub fn unprocessed(&self) -> &[u8] {
        &self.data[self.processed..self.filled]
    }

    /// The buffered part of the next message's body.
    #[inline]
    pub fn front_body(&self, header: Header) -> &[u8] {
        &self.data[self.processed + HEADER_BYTES..self.filled.min(self.processed + header.total)]
    }

    pub fn has_unsent(&self) -> bool {
        self.sent < self.processed
    }

    pub fn has_unprocessed(&self) -> bool {
        self.processed < self.filled
    }

    /// Stream offset up to which input is processed.
    pub fn processed(&self) -> u64 {
        self.position
    }

    /// Grows with all that the receiver gets.
    pub fn output(&self) -> u64 {
        self.output
    }

    /// How much of the stream has been received.
    pub fn received(&self) -> u64 {
        self.position + (self.filled - self.processed) as u64
    }

    /// Hides input from this stream offset on.
    pub fn show_until(&mut self, position: u64) {
        self.shown = position;
    }

    /// Whether the processed bytes end at a message boundary.
    pub fn at_boundary(&self) -> bool {
        self.left == 0
    }

    /// Whether there is room for another read.
    pub fn has_space(&self) -> bool {
        let held = self.filled - self.sent;
        held < self.wanted.max(BUFFER_BYTES)
    }

    pub fn advance(&mut self, bytes: usize) {
        self.sent += bytes;
        debug_assert!(self.sent <= self.processed);
        self.release_if_empty();
    }

    /// Free space to read into; never empty while [`MessageBuffer::has_space`].
    pub fn space(&mut self) -> &mut [u8] {
        if self.sent > 0 {
            self.compact();
        }
        self.reserve(1);
        // Editing a message moves all input behind it, so a grown buffer must not fill up with small ones.
        let end = (self.filled + BUFFER_BYTES).max(self.processed + self.wanted).min(self.data.len());
        &mut self.data[self.filled..end]
    }

    /// That many bytes were read into [`MessageBuffer::space`].
    pub fn fill(&mut self, bytes: usize) {
        self.filled += bytes;
        debug_assert!(self.filled <= self.data.len());
    }

    /// Peeks at the next message. `whole` selects the tags that must be read whole even if large.
    #[inline]
    pub fn front(&mut self, whole: impl Fn(u8) -> bool) -> Result<NextMessage, BadLength> {
        let hidden = self.received().saturating_sub(self.shown) as usize;
        let available = (self.filled - self.processed).saturating_sub(hidden);
        if self.left > 0 {
            return Ok(if available == 0 {
                NextMessage::Nothing
            } else {
                NextMessage::Part(self.left.min(available))
            });
        }
        // A hidden header must not be parsed either.
        let shown = &self.data[self.processed..self.processed + available];
        let Some(header) = peek(shown)? else { return Ok(NextMessage::Nothing) };
        if header.total <= available {
            return Ok(NextMessage::Whole(header));
        }
        if header.total > BUFFER_BYTES && !whole(header.tag) {
            return Ok(NextMessage::Large(header));
        }
        if header.total > MAX_WHOLE_BYTES {
            let has_start = available >= LARGE_START_BYTES;
            return Ok(if has_start { NextMessage::Large(header) } else { NextMessage::Nothing });
        }
        self.wanted = header.total;
        Ok(NextMessage::Nothing)
    }

    /// Starts processing the next message in parts.
    pub fn begin_large(&mut self, header: Header) {
        debug_assert_eq!(self.left, 0);
        self.left = header.total;
    }

    /// Forwards the next `bytes`.
    #[inline]
    pub fn pass(&mut self, bytes: usize) {
        self.processed += bytes;
        self.position += bytes as u64;
        self.output += bytes as u64;
        self.left = self.left.saturating_sub(bytes);
        self.wanted = 0;
        debug_assert!(self.processed <= self.filled);
    }

    /// Drops the next `bytes`.
    pub fn remove(&mut self, bytes: usize) {
        self.position += bytes as u64;
        self.left = self.left.saturating_sub(bytes);
        self.wanted = 0;
        self.data.copy_within(self.processed + bytes..self.filled, self.processed);
        self.filled -= bytes;
        self.release_if_empty();
    }

    /// Sends `other` instead of the next `bytes`.
    pub fn replace(&mut self, bytes: usize, other: &[u8]) {
        debug_assert_eq!(self.left, 0);
        self.remove(bytes);
        self.insert(other);
    }

    /// Sends `bytes` before the unprocessed input.
    pub fn insert(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.data.copy_within(self.processed..self.filled, self.processed + bytes.len());
        self.data[self.processed..self.processed + bytes.len()].copy_from_slice(bytes);
        self.processed += bytes.len();
        self.filled += bytes.len();
        self.output += bytes.len() as u64;
    }

    /// Prepends `bytes` to the unprocessed input.
    pub fn put_back(&mut self, bytes: &[u8]) {
        debug_assert_eq!(self.left, 0);
        self.insert(bytes);
        self.processed -= bytes.len();
        self.output -= bytes.len() as u64;
    }

    /// Also forgets the rest of a large message.
    pub fn discard_unprocessed(&mut self) {
        self.position = self.received();
        self.filled = self.processed;
        self.left = 0;
        self.wanted = 0;
        self.release_if_empty();
    }

    pub fn discard_unsent(&mut self) {
        self.sent = self.processed;
        self.release_if_empty();
    }

    /// Returns an empty buffer to the pool.
    pub fn release_if_empty(&mut self) {
        if self.sent == self.filled && !self.data.is_empty() {
            give_back(std::mem::take(&mut self.data));
            (self.sent, self.processed, self.filled, self.wanted) = (0, 0, 0, 0);
        }
    }

    /// Makes room for `more` bytes behind `filled`.
    fn reserve(&mut self, more: usize) {
        if self.data.is_empty() && more <= BUFFER_BYTES {
            self.data = take_buffer();
        }
        let needed = (self.filled + more).max(self.processed + self.wanted);
        if needed <= self.data.len() {
            return;
        }
        self.compact();
        let needed = (self.filled + more).max(self.processed + self.wanted);
        if needed > self.data.len() {
            let mut larger = vec![0; needed.next_power_of_two().max(BUFFER_BYTES)].into_boxed_slice();
            larger[..self.filled].copy_from_slice(&self.data[..self.filled]);
            give_back(std::mem::replace(&mut self.data, larger));
        }
    }

    /// Moves what is held to the start of the buffer.
    fn compact(&mut self) {
        self.data.copy_within(self.sent..self.filled, 0);
        self.processed -= self.sent;
        self.filled -= self.sent;
        self.sent = 0;
    }
}

impl Drop for MessageBuffer {
    fn drop(&mut self) {
        give_back(std::mem::take(&mut self.data));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn push(buffer: &mut MessageBuffer, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let space = buffer.space();
            let n = space.len().min(bytes.len());
            space[..n].copy_from_slice(&bytes[..n]);
            buffer.fill(n);
            bytes = &bytes[n..];
        }
    }

    fn message(tag: u8, body: usize) -> Vec<u8> {
        let mut m = vec![tag];
        m.extend_from_slice(&(body as u32 + 4).to_be_bytes());
        m.resize(5 + body, b'x');
        m
    }

    #[test]
    fn passes_replaces_and_drops() {
        let mut buffer = MessageBuffer::default();
        push(&mut buffer, &[message(b'A', 3), message(b'B', 2), message(b'C', 1)].concat());
        assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Whole(Header { tag: b'A', total: 8 }));
        buffer.pass(8);
        buffer.remove(7);
        buffer.replace(6, b"hello, longer than before");
        assert_eq!(buffer.unsent(), [&message(b'A', 3)[..], b"hello, longer than before"].concat());
        let n = buffer.unsent().len();
        buffer.advance(n);
        assert!(buffer.data.is_empty(), "an empty buffer holds no buffer");
    }

    #[test]
    fn large_messages_stream_and_wanted_ones_grow() {
        let mut buffer = MessageBuffer::default();
        push(&mut buffer, &message(b'D', BUFFER_BYTES)[..100]);
        let NextMessage::Large(header) = buffer.front(|_| false).unwrap() else { panic!("large") };
        buffer.begin_large(header);
        assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Part(100));
        buffer.pass(100);
        assert!(!buffer.at_boundary());

        let mut buffer = MessageBuffer::default();
        let big = message(b'Q', 3 * BUFFER_BYTES);
        push(&mut buffer, &big[..100]);
        assert_eq!(buffer.front(|t| t == b'Q').unwrap(), NextMessage::Nothing);
        push(&mut buffer, &big[100..]);
        assert_eq!(
            buffer.front(|t| t == b'Q').unwrap(),
            NextMessage::Whole(Header { tag: b'Q', total: big.len() })
        );
        buffer.pass(big.len());
        assert_eq!(buffer.unsent(), big);
    }

    #[test]
    fn a_grown_buffer_reads_no_further_ahead_than_a_small_one() {
        let mut buffer = MessageBuffer::default();
        let big = message(b'Q', MAX_WHOLE_BYTES / 2);
        push(&mut buffer, &big[..100]);
        assert_eq!(buffer.front(|_| true).unwrap(), NextMessage::Nothing);
        assert_eq!(buffer.space().len(), big.len() - 100);
        push(&mut buffer, &[&big[100..], b"S"].concat());
        buffer.pass(big.len());
        buffer.advance(big.len());
        assert_eq!(buffer.space().len(), BUFFER_BYTES);
    }

    #[test]
    fn hidden_bytes_are_not_processed() {
        let mut buffer = MessageBuffer::default();
        push(&mut buffer, &[message(b'A', 0), message(b'B', 0), message(b'D', BUFFER_BYTES)].concat()[..200]);
        assert_eq!((buffer.processed(), buffer.received()), (0, 200));
        buffer.show_until(7);
        assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Whole(Header { tag: b'A', total: 5 }));
        buffer.pass(5);
        assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Nothing, "half of it is hidden");
        buffer.show_until(16);
        buffer.remove(5);
        let NextMessage::Large(header) = buffer.front(|_| false).unwrap() else { panic!("large") };
        buffer.begin_large(header);
        assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Part(6));
        buffer.pass(6);
        assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Nothing);
        assert_eq!((buffer.processed(), buffer.received()), (16, 200));
        buffer.discard_unprocessed();
        assert_eq!((buffer.processed(), buffer.received()), (200, 200));
    }

    #[test]
    fn a_hidden_header_says_nothing() {
        for hidden in [message(b'D', BUFFER_BYTES), b"D\xff\xff\xff\xff".to_vec()] {
            let mut buffer = MessageBuffer::default();
            push(&mut buffer, &[&message(b'A', 0)[..], &hidden[..5]].concat());
            buffer.show_until(5);
            assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Whole(Header { tag: b'A', total: 5 }));
            buffer.pass(5);
            for shown in 5..10 {
                buffer.show_until(shown);
                assert_eq!(buffer.front(|_| false), Ok(NextMessage::Nothing), "{shown}");
                assert!(buffer.at_boundary());
            }
            buffer.show_until(10);
            assert_ne!(buffer.front(|_| false), Ok(NextMessage::Nothing));
        }
    }

    #[test]
    fn put_back_bytes_are_processed_again() {
        let mut buffer = MessageBuffer::default();
        push(&mut buffer, &message(b'B', 2));
        buffer.put_back(&message(b'A', 0));
        assert_eq!(buffer.front(|_| false).unwrap(), NextMessage::Whole(Header { tag: b'A', total: 5 }));
    }
}
