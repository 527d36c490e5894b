//! A copy of the request in flight to a gate at another node: sent again if provably not a byte of it reached PostgreSQL.

use crate::codec::header::peek;
use crate::pipe::buffer::MAX_WHOLE_BYTES;

/// Bytes of a request that are kept.
const MAX_BYTES: usize = MAX_WHOLE_BYTES + 64 * 1024;
/// What a session keeps of that when it is idle.
const IDLE_BYTES: usize = 2 * 1024;

#[derive(Debug, Default)]
pub struct Replay {
    bytes: Vec<u8>,
    /// Nothing is missing from `bytes`.
    whole: bool,
    /// Where in the stream to the gate it begins.
    start: u64,
    /// In front of it the block is opened that its client was told of; `bytes` are what the client sent in it.
    opens_block: bool,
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

    /// A message of it is sent.
    pub fn add(&mut self, message: &[u8]) {
        if self.whole && self.bytes.len() + message.len() <= MAX_BYTES {
            self.bytes.extend_from_slice(message);
        } else {
            self.whole = false;
        }
    }

    /// So many bytes of ours go before it.
    pub fn comes_behind(&mut self, bytes: usize) {
        self.start += bytes as u64;
    }

    /// Something of it is too large to be kept.
    pub fn give_up(&mut self) {
        self.whole = false;
    }

    /// What the gate has not taken, of which it took the stream up to `delivered`; and whether that opens a transaction block.
    /// What was in front of a client's first message (settings of ours) may be missing too. `unanswered`: so many requests
    /// are, of a gate that has answered all that it took.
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

    /// The length of what is answered, if so many requests at its end are not. None: that cannot be told.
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

    /// Everything is answered: a long request is not needed again.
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
