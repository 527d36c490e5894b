//! From the client to the server.

use super::sockets::poll_fill;
use super::{Relay, RelayEvent, RelaySide, Step};
use crate::codec::frontend::used_statement;
use crate::codec::header::{HEADER_BYTES, Header, c_string};
use crate::pipe::buffer::NextMessage;
use crate::protocol::executed::LargeText;
use crate::protocol::guard::{refuse_for_reader, refused_message};
use crate::sql::guard::{self, StreamedText, TextFlags};
use std::task::{Context, Poll};

/// Prefix of statement names that are reserved for the proxy.
const RESERVED_NAMES: &[u8] = b"\x01q";

/// Messages that the guard inspects are buffered whole if possible.
fn is_read_whole(tag: u8) -> bool {
    matches!(tag, b'Q' | b'P' | b'B' | b'F')
}

impl Relay {
    pub(super) fn poll_up(&mut self, cx: &mut Context<'_>) -> Step {
        let mut step = Step::Stuck;
        loop {
            let sending = self.up.has_unsent();
            match self.poll_write_server(cx) {
                Poll::Ready(()) if sending => step = Step::Moved,
                Poll::Ready(()) => {}
                Poll::Pending => return step,
            }
            if let Some(event) = self.from_client.stop.take() {
                return Step::Event(*event);
            }
            if self.up.has_unprocessed() {
                if self.health_checks.are_answered && self.stops_for_health_check() {
                    // Replies must not pile up for a client that does not read.
                    return if self.down.has_space() { Step::Event(RelayEvent::HealthCheck) } else { step };
                }
                let processed = self.up.processed();
                if self.server.is_none() {
                    if let Some(event) = self.process_without_server() {
                        return Step::Event(event);
                    }
                } else if self.may_forward() {
                    // More input would need another round, so none is read meanwhile.
                    if self.is_on_secondary() && self.waits_for_index() {
                        return step;
                    }
                    self.process_client_messages();
                    if self.up.has_unsent() || self.from_client.stop.is_some() {
                        self.note_activity();
                        step = Step::Moved;
                        continue;
                    }
                }
                // The relay has answered or dropped messages itself.
                if self.up.processed() != processed {
                    return Step::Moved;
                }
            } else if self.listens_without_server() {
                return Step::Event(RelayEvent::Request);
            }
            if self.client_state.ended {
                let waits = self.up.has_unprocessed()
                    && !matches!(self.up.front(is_read_whole), Ok(NextMessage::Nothing));
                return if waits || self.close_server_write(cx) || self.down.has_unsent() {
                    step
                } else {
                    Step::Event(RelayEvent::ClientClosed)
                };
            }
            // Without a backend, nothing else limits the replies that pile up for a client that does not read.
            let is_backed_up = self.server.is_none() && !self.down.has_space();
            if !self.up.has_space() || self.tracker.is_overfull() || is_backed_up {
                return step;
            }
            match poll_fill(&mut self.client, &mut self.up, &self.from_client.waker) {
                // Like PostgreSQL, still answer the requests before EOF.
                Poll::Ready(Ok(n)) => (step, self.client_state.ended) = (Step::Moved, n == 0),
                Poll::Ready(Err(_)) => return Step::Event(RelayEvent::ClientClosed),
                Poll::Pending => return step,
            }
        }
    }

    /// A client that only waits for notifications needs a backend, but sends no request to trigger one.
    #[inline]
    fn listens_without_server(&self) -> bool {
        self.server.is_none()
            && self.failed_block.pending.is_none()
            && !self.client_state.ended
            && self.has_no_request()
            && !self.tracker.state().known().channels.is_empty()
    }

    /// No request or deferred BEGIN is pending.
    pub fn has_no_request(&self) -> bool {
        self.tracker.is_idle() && !self.up.has_unprocessed() && !self.begin.pending
    }

    /// Whether new transactions are held back.
    #[inline]
    pub(super) fn begins_nothing(&self) -> bool {
        (self.draining || self.paused) && self.tracker.is_idle()
    }

    /// Whether a new request must wait for a cancel in flight. Its delivery wakes the session.
    #[inline]
    pub(super) fn is_being_cancelled(&mut self) -> bool {
        if !self.tracker.is_quiet() {
            return false;
        }
        // Publish first: a cancel that is not seen below then finds the session idle.
        self.note_activity();
        self.handle.is_cancelling()
    }

    /// Whether client messages may go to the backend. A new transaction also waits until results could leave,
    /// because it can still go to another primary. Safety rests on the check in `poll_down`.
    #[inline]
    pub(super) fn may_forward(&mut self) -> bool {
        // Wait during a state query and for the reply to a BEGIN sent alone.
        if self.begins_nothing() || self.state_query.running.is_some() || self.tracker.is_opening_alone() {
            return false;
        }
        let idle = self.tracker.is_idle();
        let Some(server) = &mut self.server else { return false };
        server.permit.as_mut().is_none_or(|p| if idle { p.may_begin() } else { p.may_enter() })
    }

    /// Processes as many messages as may be forwarded now.
    fn process_client_messages(&mut self) {
        loop {
            let front = match self.up.front(is_read_whole) {
                Ok(front) => front,
                Err(_) => return self.malformed("invalid message length"),
            };
            match front {
                NextMessage::Nothing => return,
                NextMessage::Part(bytes) if self.from_client.dropping => {
                    self.up.remove(bytes);
                    self.from_client.dropping &= !self.up.at_boundary();
                }
                NextMessage::Part(bytes) => {
                    if self.large_text.flags.is_some() && !self.read_large_text(bytes) {
                        return;
                    }
                    self.pass_up(bytes);
                }
                NextMessage::Large(header) => {
                    if self.begins_nothing() || self.tracker.is_overfull() || self.is_being_cancelled() {
                        return;
                    }
                    if self.waits_for_statement(header) || !self.admits(header, false) {
                        return;
                    }
                    if self.pooling.startup_settings.may_be_reset() && !self.restores_start(header.tag) {
                        return;
                    }
                    self.send_prelude(header.tag);
                    self.open_block_for(header.tag);
                    self.audit_message(header);
                    if !self.begin_large_up(header) {
                        return;
                    }
                }
                NextMessage::Whole(header) => {
                    if self.begins_nothing() || self.tracker.is_overfull() || self.is_being_cancelled() {
                        return;
                    }
                    let marks = self.read_text(header);
                    if self.waits_for_statement(header)
                        || self.stops_for_examination(header, marks)
                        || !self.admits(header, true)
                    {
                        return;
                    }
                    if self.pooling.startup_settings.may_be_reset() && !self.restores_start(header.tag) {
                        return;
                    }
                    self.audit_message(header);
                    if self.answer_begin_locally(header) {
                        return;
                    }
                    self.send_prelude(header.tag);
                    self.open_block_for(header.tag);
                    if !self.process_client_message(header, marks) {
                        return;
                    }
                }
            }
        }
    }

    #[inline]
    fn audit_message(&self, header: Header) {
        if let Some(audit) = &self.audit {
            let buffered = self.up.unprocessed();
            audit.on_client_message(header.tag, &buffered[HEADER_BYTES..header.total.min(buffered.len())]);
        }
    }

    #[inline]
    fn read_text(&self, header: Header) -> TextFlags {
        let body = &self.up.unprocessed()[HEADER_BYTES..header.total];
        match header.tag {
            b'Q' => guard::read(body),
            b'P' => guard::read(c_string(body).map_or(body, |(_, text)| text)),
            _ => TextFlags::default(),
        }
    }

    /// Returns false to stop processing.
    #[inline]
    fn process_client_message(&mut self, header: Header, marks: TextFlags) -> bool {
        if self.role == RelaySide::Entry
            && header.tag == b'P'
            && self.up.unprocessed()[HEADER_BYTES..].starts_with(RESERVED_NAMES)
        {
            self.malformed("the statement's name is reserved");
            return false;
        }
        if self.refuse_for_want_of_turn(header) {
            return true;
        }
        let asked = self.outcomes && !self.is_on_secondary() && self.send_xid_query(header);
        let body = &self.up.unprocessed()[HEADER_BYTES..header.total];
        // A gate relies on the entry node's guard.
        let refused = self.role == RelaySide::Entry
            && self.guard.refuses(header.tag, body, marks, self.tracker.prepared());
        let of_reader = self.handle.is_reading().then(|| refuse_for_reader(header.tag, body)).flatten();
        let quiet = !asked && self.tracker.is_quiet();
        if let Some(other) = of_reader.or_else(|| refused.then(|| refused_message(header.tag, body))) {
            let tag = other[0];
            // The replacement has no effects, and so no flags.
            self.tracker.on_client_message(tag, &other[HEADER_BYTES..], TextFlags::default());
            // If it is sent again, it must be refused again.
            self.note_request(quiet, header.total);
            self.up.replace(header.total, &other);
            self.sent_up += other.len() as u64;
            self.guard.replaced();
            return true;
        }
        if !self.tracker.on_client_message(header.tag, body, marks) {
            self.malformed("invalid frontend message type");
            return false;
        }
        if self.pooling.names.is_some() && !self.tracker.state().start().is_empty() {
            let body = &self.up.unprocessed()[HEADER_BYTES..header.total];
            self.pooling.startup_settings.on_client_message(header.tag, body);
        }
        self.note_effects(header, header.total, marks.may_end_block());
        self.note_request(quiet, header.total);
        self.check_restored(header, quiet);
        let begins = !self.check_sql_prepared(header) && quiet;
        let to_describe = self.parse_to_describe(header);
        if self.pooling.names.is_none() || !self.rename(header, header.total, begins) {
            self.up.pass(header.total);
            self.sent_up += header.total as u64;
        }
        if let Some(parse) = to_describe {
            self.describe(parse);
        }
        if header.tag == b'X' {
            (self.client_state.ended, self.client_state.terminated) = (true, true);
            return false;
        }
        true
    }

    #[cold]
    fn begin_large_up(&mut self, header: Header) -> bool {
        let body = &self.up.unprocessed()[HEADER_BYTES..];
        let has_names = match header.tag {
            b'P' => c_string(body).is_some(),
            b'B' => used_statement(header.tag, body).is_some(),
            _ => true,
        };
        if !has_names {
            self.malformed("the name of a statement or portal is too long");
            return false;
        }
        if !self.tracker.on_large_client_message(header.tag, body) {
            self.malformed("invalid frontend message type");
            return false;
        }
        self.replay.give_up();
        let has_text = matches!(header.tag, b'Q' | b'P');
        self.note_effects(
            header,
            header.total.min(HEADER_BYTES + self.up.unprocessed().len() - HEADER_BYTES),
            true,
        );
        self.large_text.flags = has_text.then(StreamedText::default);
        self.large_text.effects = has_text.then(|| {
            let pass = self.server.as_ref().and_then(|server| server.permit.as_ref());
            let catalog = pass.map(|pass| &pass.gate().catalog);
            Box::new(LargeText::new(self.up.unprocessed(), catalog))
        });
        self.check_restored(header, false);
        self.check_sql_prepared(header);
        let seen = self.up.unprocessed().len();
        if self.pooling.names.is_none() || !self.rename(header, seen, false) {
            self.up.begin_large(header);
        }
        true
    }

    fn pass_up(&mut self, bytes: usize) {
        self.up.pass(bytes);
        self.sent_up += bytes as u64;
        if self.up.at_boundary() {
            self.large_text.flags = None;
            if let Some(reader) = self.large_text.effects.take() {
                self.note_reading(reader.finish());
            }
        }
    }

    pub(super) fn malformed(&mut self, why: &'static str) {
        self.from_client.stop = Some(Box::new(RelayEvent::ClientMalformed(why)));
    }
}
