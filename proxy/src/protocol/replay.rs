//! A copy of the requests in flight. They are sent again if provably none of them reached PostgreSQL, or if they only
//! read.

use crate::codec::header::peek;
use crate::pipe::buffer::MAX_WHOLE_BYTES;

const MAX_BYTES: usize = MAX_WHOLE_BYTES + 64 * 1024;
/// Capacity that an idle session keeps.
const IDLE_BYTES: usize = 2 * 1024;

#[derive(Debug, Default)]
pub struct Replay {
    bytes: Vec<u8>,
    /// Nothing is missing from `bytes`.
    whole: bool,
    /// The request's offset in the stream to the gate.
    start: u64,
    /// A deferred BEGIN precedes `bytes`.
    opens_block: bool,
    /// How much the client had been sent when the request began.
    pub output_before: u64,
}

impl Replay {
    /// A request begins at that position of the stream to the gate.
    pub fn begin(&mut self, position: u64) {
        self.opens_block = false;
        self.bytes.clear();
        self.bytes.shrink_to(IDLE_BYTES);
        self.whole = true;
        self.start = position;
    }

    pub fn opens_block(&mut self) {
        self.opens_block = true;
    }

    pub fn add(&mut self, message: &[u8]) {
        if self.whole && self.bytes.len() + message.len() <= MAX_BYTES {
            self.bytes.extend_from_slice(message);
        } else {
            self.whole = false;
        }
    }

    /// The proxy inserted `bytes` before the request.
    pub fn comes_behind(&mut self, bytes: usize) {
        self.start += bytes as u64;
    }

    /// `None` if a part is missing.
    pub fn messages(&self) -> Option<&[u8]> {
        self.whole.then_some(&self.bytes)
    }

    pub fn is_behind_begin(&self) -> bool {
        self.opens_block
    }

    /// Part of the request is too large to keep.
    pub fn give_up(&mut self) {
        self.whole = false;
    }

    /// Returns the messages that the gate did not deliver, and whether a deferred BEGIN precedes them. The
    /// proxy's own prelude may be undelivered too. `unanswered`: the number of open requests, given only if
    /// the gate answered all it delivered.
    pub fn take(
        &mut self,
        delivered: u64,
        in_transaction: bool,
        unanswered: Option<usize>,
    ) -> Option<(Vec<u8>, bool)> {
        if !self.whole {
            return None;
        }
        let answered = if delivered <= self.start { 0 } else { self.answered(unanswered?)? };
        let opens_block = self.opens_block && answered == 0;
        if in_transaction && !opens_block {
            return None;
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.drain(..answered);
        Some((bytes, opens_block))
    }

    /// The length without the last `unanswered` requests. None if it cannot be determined.
    fn answered(&self, unanswered: usize) -> Option<usize> {
        let mut ends = vec![0];
        let mut at = 0;
        while let Ok(Some(header)) = peek(&self.bytes[at..]) {
            at += header.total;
            match header.tag {
                b'Q' | b'F' | b'S' => ends.push(at),
                // Within a COPY a Sync ends nothing.
                b'd' | b'c' | b'f' => return None,
                _ => {}
            }
        }
        ends.len().checked_sub(unanswered + 1).map(|last| ends[last])
    }

    /// Frees a large buffer once all requests are answered.
    pub fn on_quiet(&mut self) {
        if self.bytes.capacity() > IDLE_BYTES {
            *self = Replay::default();
        }
    }

    pub fn on_detach(&mut self) {
        if self.bytes.capacity() > IDLE_BYTES {
            self.bytes = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(message: &[u8]) -> Replay {
        let mut replay = Replay::default();
        replay.begin(7);
        replay.add(message);
        replay
    }

    #[test]
    fn only_what_was_not_delivered_is_sent_again() {
        assert_eq!(sent(b"x").take(7, false, None), Some((b"x".to_vec(), false)));
        assert_eq!(sent(b"x").take(8, false, None), None);
        assert_eq!(sent(b"x").take(7, true, None), None, "its transaction is gone");
        assert_eq!(sent(&[0; MAX_BYTES + 1]).take(7, false, None), None);
        let mut opens = sent(b"x");
        opens.opens_block();
        assert_eq!(opens.take(7, true, None), Some((b"x".to_vec(), true)));
        assert_eq!(Replay::default().take(0, false, None), None, "nothing was sent");
    }
}
