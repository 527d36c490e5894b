//! Answers the client while the session has no backend. [`crate::protocol::failed_block`] decides how.

use super::{Relay, RelayEvent};
use crate::codec::header::{HEADER_BYTES, Header, c_string};
use crate::codec::reply::ready_for_query;
use crate::pipe::buffer::NextMessage;
use crate::protocol::failed_block::{LocalReply, PendingError};
use crate::protocol::prepared::StatementTexts;
use crate::sql::guard;

const CLOSE_COMPLETE: [u8; 5] = [b'3', 0, 0, 0, 4];

/// The status byte of ReadyForQuery.
fn status(in_block: bool) -> u8 {
    if in_block { b'E' } else { b'I' }
}

impl Relay {
    /// The transaction is gone: answers what is in flight with `error`, or keeps it for the next request.
    pub fn abort_with(&mut self, error: Vec<u8>) {
        if let Some(before) = self.params.before_transaction.take() {
            self.send_parameter_changes(before);
        }
        let (answers, batch) = self.tracker.outstanding();
        let told = std::mem::take(&mut self.begin.pending);
        let in_block = told || self.tracker.in_transaction() && !self.tracker.leaves_block();
        for _ in 0..answers {
            self.down.insert(&error);
            self.down.insert(&ready_for_query(status(in_block)));
        }
        self.failed_block.pending = if batch {
            self.down.insert(&error);
            Some(PendingError::SkipToSync { in_block })
        } else {
            (answers == 0).then_some(PendingError::Next { error, in_block })
        };
        self.tracker.reset();
        // The next backend reads literals with the rolled-back parameters.
        self.note_style();
        if self.failed_block.pending.is_none() {
            self.tracker.set_status(status(in_block));
        }
    }

    /// Sends the reply that the lost backend would have sent.
    pub fn answer_with(&mut self, answer: &[u8]) {
        self.down.insert(answer);
        self.tracker.reset();
    }

    /// Remembers the statements whose ParseComplete was in such a reply, so that the next backend gets them.
    pub(crate) fn add_statements(&mut self, statements: StatementTexts) {
        if let Some(naming) = &mut self.pooling.names {
            naming.add_statements(&statements);
        }
        self.tracker.add_statements(statements);
    }

    pub(super) fn process_without_server(&mut self) -> Option<RelayEvent> {
        loop {
            let front = match self.up.front(|tag| matches!(tag, b'Q' | b'P' | b'B')) {
                Ok(front) => front,
                Err(_) => return Some(RelayEvent::ClientMalformed("invalid message length")),
            };
            let (header, whole) = match front {
                NextMessage::Nothing => return None,
                NextMessage::Part(bytes) => {
                    // The start of this message was answered, or sent to a lost backend.
                    self.up.remove(bytes);
                    self.from_client.dropping &= !self.up.at_boundary();
                    continue;
                }
                NextMessage::Whole(header) => (header, true),
                NextMessage::Large(header) => (header, false),
            };
            if whole && self.answer_begin_locally(header) {
                return None;
            }
            let ends = self.failed_block.pending.is_some() && self.leaves_block(header, whole);
            match self.failed_block.on_client_message(header.tag, whole, ends) {
                LocalReply::Drop => {}
                LocalReply::Whole { error, in_block } => {
                    self.down.insert(&error);
                    self.send_ready(in_block);
                }
                LocalReply::Begin { error, in_block } => {
                    self.down.insert(&error);
                    self.failed_block.pending = Some(PendingError::SkipToSync { in_block });
                }
                LocalReply::Ready { in_block } => self.send_ready(in_block),
                LocalReply::Closed => {
                    self.forget_closed(header);
                    self.down.insert(&CLOSE_COMPLETE);
                }
                LocalReply::Synced => self.down.insert(&ready_for_query(b'T')),
                LocalReply::NeedsBackend => return Some(RelayEvent::Request),
                LocalReply::Terminate => return Some(RelayEvent::ClientClosed),
                LocalReply::Invalid => {
                    return Some(RelayEvent::ClientMalformed("invalid frontend message type"));
                }
            }
            if whole {
                self.up.remove(header.total);
            } else {
                self.up.begin_large(header);
                self.from_client.dropping = true;
            }
        }
    }

    fn send_ready(&mut self, in_block: bool) {
        self.down.insert(&ready_for_query(status(in_block)));
        self.tracker.set_status(status(in_block));
        self.failed_block.pending = None;
    }

    /// Applies a Close that the proxy answers itself.
    fn forget_closed(&mut self, header: Header) {
        let message = &self.up.unprocessed()[..header.total];
        if let Some(naming) = &mut self.pooling.names {
            naming.forget(message);
        }
        if let Some((name, _)) = message[HEADER_BYTES..].strip_prefix(b"S").and_then(c_string) {
            self.tracker.forget_statement(name);
        }
    }

    /// Whether a client message is meant to end the block. False for an incomplete one.
    fn leaves_block(&self, header: Header, whole: bool) -> bool {
        let body = self.up.unprocessed().get(HEADER_BYTES..header.total).filter(|_| whole);
        let Some(body) = body else { return false };
        let leaves = |text: &[u8]| guard::read(text).leaves_block();
        match header.tag {
            b'Q' => leaves(body),
            b'P' => c_string(body).is_some_and(|(_, text)| leaves(text)),
            b'B' => {
                let statement = c_string(body).and_then(|(_, rest)| c_string(rest));
                statement.is_some_and(|(name, _)| self.tracker.leaves_block_by(name))
            }
            _ => false,
        }
    }
}
