//! From the server to the client.

use super::sockets::poll_fill;
use super::{Relay, RelayEvent, RelaySide, Step};
use crate::codec::gate_message::{GATE_MESSAGE_TAG, GateMessage};
use crate::codec::header::{HEADER_BYTES, Header, c_string};
use crate::codec::reply::{amended, field, is_fatal};
use crate::pipe::buffer::NextMessage;
use crate::protocol::backend_exit::{BackendClosure, ends_backend, ends_only_backend};
use crate::protocol::cancelled_commit::FilterAction;
use crate::protocol::guard::refusal_behind;
use crate::protocol::reading::with_hint;
use crate::protocol::server_statements::ServerReply;
use crate::protocol::state_query::StateRequest;
use crate::protocol::statement_cache::names_a_statement;
use crate::sql::Effects;
use std::task::{Context, Poll};

/// Messages whose content matters are buffered whole if possible.
fn is_read_whole(tag: u8) -> bool {
    matches!(tag, b'Z' | b'C' | b'S' | b'E' | b'N' | b'K' | b't' | b'T' | GATE_MESSAGE_TAG)
}

pub(super) enum MessageAction {
    Pass,
    Drop,
    Replace(Vec<u8>),
    Stop(RelayEvent),
}

impl Relay {
    pub(super) fn poll_down(&mut self, cx: &mut Context<'_>) -> Step {
        let mut step = Step::Stuck;
        loop {
            let sending = self.down.has_unsent();
            match self.poll_flush_client(cx) {
                Poll::Ready(true) => {}
                Poll::Ready(false) => return Step::Event(RelayEvent::ClientClosed),
                Poll::Pending => return step,
            }
            if sending {
                step = Step::Moved;
            }
            if self.draining
                && self.may_leave()
                && self.from_server.stop.is_none()
                && self.has_last_notifications()
            {
                return Step::Event(RelayEvent::Drained);
            }
            if self.from_server.stop.is_none() && self.may_release() {
                return Step::Event(RelayEvent::Idle);
            }
            if let Some(event) = self.from_server.stop.take() {
                return Step::Event(*event);
            }
            let Some(server) = &mut self.server else { return step };
            // Lease or confirmation, and the postmaster, are checked after the bytes arrived and before any
            // leave.
            if self.down.has_unprocessed() {
                let until = server.releasable_until(self.down.received());
                self.down.show_until(until);
                if until > self.down.processed() {
                    if self.has_repeatable_conflict() {
                        return Step::Event(RelayEvent::RecoveryConflict);
                    }
                    self.process_server_messages();
                }
                // If the proxy consumed everything, the session may now be able to release its backend.
                if self.down.has_unsent() || self.from_server.stop.is_some() || !self.down.has_unprocessed() {
                    continue;
                }
            }
            if !self.down.has_space() || self.waits_for_output_budget() {
                return step;
            }
            let Some(server) = &mut self.server else { return step };
            match poll_fill(&mut server.stream, &mut self.down, &self.from_server.waker) {
                Poll::Ready(Ok(n)) if n > 0 => step = Step::Moved,
                Poll::Ready(_) => {
                    // Withheld results are delivered before EOF is reported. If the postmaster died they can
                    // never leave, and the session needs them to resolve its commit.
                    let received = self.down.received();
                    if self.down.has_unprocessed()
                        && server.postmaster.as_ref().is_none_or(|postmaster| postmaster.is_alive())
                        && (self.evidence.holds_reply
                            || self.throttle.as_ref().is_some_and(|throttle| throttle.holds_reply())
                            || server.permit.as_ref().is_some_and(|p| p.holds_back(received)))
                    {
                        return step;
                    }
                    let in_commit = server.cancelled_commit.is_dropping();
                    let closure = if in_commit { BackendClosure::InCommit } else { BackendClosure::Other };
                    let why = closure.encode().to_owned();
                    return Step::Event(if self.client_state.ended {
                        RelayEvent::ClientClosed
                    } else if server.permit.is_some() {
                        RelayEvent::ServerEnded(why)
                    } else {
                        // A live gate would have sent a reason.
                        RelayEvent::ServerLost(why)
                    });
                }
                Poll::Pending => return step,
            }
        }
    }

    pub(super) fn process_server_messages(&mut self) {
        loop {
            let front = match self.down.front(is_read_whole) {
                Ok(front) => front,
                Err(_) => {
                    self.from_server.stop = Some(Box::new(RelayEvent::ServerLost(
                        "the server sent a malformed message".to_owned(),
                    )));
                    return;
                }
            };
            match front {
                NextMessage::Nothing => return,
                NextMessage::Part(bytes) if self.from_server.dropping => {
                    self.down.remove(bytes);
                    self.from_server.dropping &= !self.down.at_boundary();
                }
                NextMessage::Part(bytes) => self.down.pass(bytes),
                NextMessage::Whole(header) | NextMessage::Large(header)
                    if self.is_reply_to_restriction(header) =>
                {
                    // Such replies are short.
                    self.down.remove(header.total)
                }
                NextMessage::Whole(header) if self.consume_description(header) => {
                    self.down.remove(header.total)
                }
                NextMessage::Whole(header) if self.consume_own_reply(header, header.total) => {
                    self.down.remove(header.total)
                }
                NextMessage::Large(header)
                    if self.consume_own_reply(header, self.down.unprocessed().len()) =>
                {
                    self.from_server.dropping = true;
                    self.down.begin_large(header);
                }
                NextMessage::Whole(header) if self.entry_reports.observed_query.is_some() => {
                    self.observe_state_reply(header);
                    if !self.release_server_message(header) {
                        return;
                    }
                }
                NextMessage::Whole(header) => match header.tag {
                    b'1' if !self.is_dropping() => {
                        if self.parse_complete() {
                            self.down.pass(header.total);
                        } else {
                            self.down.remove(header.total);
                        }
                    }
                    // Rows, and what frames them: the bulk of all messages.
                    b'D' | b'T' | b'd' | b'2' | b'n' | b't' | b'3' | b's' | b'I' if !self.is_dropping() => {
                        self.down.pass(header.total);
                    }
                    _ => {
                        if !self.release_server_message(header) {
                            return;
                        }
                    }
                },
                NextMessage::Large(header) => {
                    let judged = self.process_server_message(header, self.down.unprocessed().len());
                    match judged {
                        MessageAction::Pass => {}
                        MessageAction::Drop => self.from_server.dropping = true,
                        MessageAction::Replace(other) => {
                            self.down.insert(&other);
                            self.from_server.dropping = true;
                        }
                        MessageAction::Stop(event) => {
                            self.from_server.stop = Some(Box::new(event));
                            return;
                        }
                    }
                    self.down.begin_large(header);
                }
            }
        }
    }

    /// Returns false if the proxy inserted that Parse.
    #[inline]
    fn parse_complete(&mut self) -> bool {
        if let Some(naming) = &mut self.pooling.names {
            naming.parse_complete(self.tracker.prepared().parses_answered());
        }
        self.tracker.parse_complete()
    }

    /// Processes a whole message unless it waits for evidence. Returns false to stop processing.
    fn release_server_message(&mut self, header: Header) -> bool {
        self.evidence.holds_reply = matches!(header.tag, b'C' | b'Z') && self.waits_for_evidence(header);
        if self.evidence.holds_reply || header.tag == b'C' && self.waits_for_log_budget(header) {
            return false;
        }
        let action = match self.reply_for_server(header) {
            ServerReply::Same => self.process_server_message(header, header.total),
            ServerReply::Other(other) => match self.process_server_message(header, header.total) {
                MessageAction::Pass => MessageAction::Replace(other),
                action => action,
            },
            ServerReply::Wait(task) => MessageAction::Stop(RelayEvent::ServerTask(task)),
            ServerReply::Unsound => MessageAction::Stop(RelayEvent::ClientMalformed(
                "a statement behind a failed one about a database has run in the same batch",
            )),
        };
        match action {
            MessageAction::Pass => self.down.pass(header.total),
            MessageAction::Drop => self.down.remove(header.total),
            MessageAction::Replace(other) => self.down.replace(header.total, &other),
            MessageAction::Stop(event) => {
                self.from_server.stop = Some(Box::new(event));
                return false;
            }
        }
        true
    }

    /// `seen` bytes of the message are buffered.
    fn process_server_message(&mut self, header: Header, seen: usize) -> MessageAction {
        let body = &self.down.unprocessed()[HEADER_BYTES..seen];
        let mut judged = MessageAction::Pass;
        if let Some(server) = &mut self.server
            && server.permit.is_some()
            && (header.tag == b'N' || server.cancelled_commit.is_dropping())
        {
            match server.cancelled_commit.on_server_message(header.tag, body) {
                FilterAction::Pass => {}
                FilterAction::Drop => judged = MessageAction::Drop,
                FilterAction::Replace(error) => {
                    tracing::warn!("a commit's wait for its quorum was cancelled; the client received 40003");
                    self.tracker.request_failed();
                    return MessageAction::Replace(self.name_limit_in(error));
                }
                FilterAction::Barrier => return MessageAction::Stop(RelayEvent::Barrier),
                FilterAction::FailCopy => return self.fail_copy(),
            }
        }
        if header.tag == b'E' {
            self.tracker.request_failed();
            if matches!(judged, MessageAction::Pass)
                && let Some(action) = self.reword_for_throttle(seen)
            {
                return action;
            }
        }
        let body = &self.down.unprocessed()[HEADER_BYTES..seen];
        match header.tag {
            b'Z' if self.entry_reports.is_due() => {
                // Insert the report, then process ReadyForQuery again.
                let report = GateMessage::Executed(std::mem::take(&mut self.entry_reports.pending)).bytes();
                self.down.insert(&report);
                return self.process_server_message(header, seen);
            }
            b'Z' => {
                let status = body.first().copied().unwrap_or(b'I');
                self.executed.on_ready(status);
                self.tracker.ready(status);
                if let Some(meter) = &mut self.meter {
                    let bytes = [self.up.received(), self.down.received()];
                    meter.on_ready(
                        quorate_clock::boot_now(),
                        status == b'I',
                        !self.tracker.is_quiet(),
                        bytes,
                    );
                    if status == b'I' && self.handle.is_reading() {
                        meter.on_reading_transaction(
                            self.server.as_ref().is_some_and(|server| server.is_on_secondary),
                        );
                    }
                }
                if self.tracker.is_quiet() {
                    self.replay.on_quiet();
                    self.guard.on_quiet();
                    self.end_turn();
                }
                if status == b'I' && (self.params.before_transaction.is_some() || self.failed_block.restored)
                {
                    (self.params.before_transaction, self.failed_block.restored) = (None, false);
                }
                if let Some(naming) = &mut self.pooling.names {
                    naming.synced(self.tracker.prepared().parses_answered());
                }
            }
            b'C' => {
                self.tracker.complete(body);
                if let Some(naming) = &mut self.pooling.names {
                    naming.complete(body.strip_suffix(b"\0").unwrap_or(body));
                }
                if body == b"ALTER SYSTEM\0" && self.role == RelaySide::Entry {
                    self.down.insert(&alter_system_warning().bytes());
                    return judged;
                }
            }
            b'1' => {
                self.parse_complete();
            }
            b'H' => self.note_copy_out(),
            b'G' => self.tracker.copy_in_response(),
            b'K' if let Some((pid, secret)) = backend_key(body) => self.note_backend(pid, secret),
            b'S' if self.role != RelaySide::Entry => {
                if let Some((b"standard_conforming_strings", rest)) = c_string(body) {
                    self.executed.has_standard_strings(!rest.starts_with(b"off"));
                }
            }
            _ if self.role != RelaySide::Entry => {}
            b'S' => {
                let body = body.to_vec();
                self.note_parameter(&body);
            }
            b'E' => return self.process_error(header, seen, judged),
            b'N' if header.total == seen && matches!(judged, MessageAction::Pass) && ends_backend(body) => {
                self.backend_exit.withheld = self.down.unprocessed()[..seen].to_vec();
                return MessageAction::Drop;
            }
            GATE_MESSAGE_TAG => {
                return match GateMessage::parse(body) {
                    Some(GateMessage::Executed(report)) => {
                        let unread = report.unread;
                        let (reading, state) = (report.reading(), self.tracker.state_mut());
                        if unread {
                            state.executed_unread(&reading)
                        } else {
                            state.executed(&reading)
                        }
                        MessageAction::Drop
                    }
                    Some(GateMessage::Holds { kinds, names, messages }) => {
                        let asks = StateRequest {
                            kinds: Effects::from_bits(kinds),
                            names,
                            ..StateRequest::default()
                        };
                        self.on_state_report(&asks, &messages);
                        MessageAction::Drop
                    }
                    Some(control) if self.server.as_ref().is_some_and(|s| s.permit.is_none()) => {
                        MessageAction::Stop(RelayEvent::Control(control))
                    }
                    _ => MessageAction::Stop(RelayEvent::ServerLost(
                        "the server sent a malformed message".to_owned(),
                    )),
                };
            }
            _ => {}
        }
        judged
    }

    fn process_error(&mut self, header: Header, seen: usize, judged: MessageAction) -> MessageAction {
        let body = &self.down.unprocessed()[HEADER_BYTES..seen];
        if is_fatal(body) {
            if ends_only_backend(body) {
                if header.total == seen && matches!(judged, MessageAction::Pass) {
                    self.backend_exit.withheld = self.down.unprocessed()[..seen].to_vec();
                }
                let why = String::from_utf8_lossy(field(body, b'M').unwrap_or_default()).into_owned();
                return MessageAction::Stop(RelayEvent::ServerEnded(why));
            }
            self.backend_exit.fatal_sent = true;
        } else if self.tracker.is_opening() {
            // Nothing sent after the deferred BEGIN was executed.
            let why = String::from_utf8_lossy(field(body, b'M').unwrap_or_default()).into_owned();
            return MessageAction::Stop(RelayEvent::ServerLost(format!(
                "the transaction could not be opened: {why}"
            )));
        } else if let Some(error) = self.tracker.descriptions_mut().take_refusal() {
            return MessageAction::Replace(error);
        }
        if header.total == seen
            && let Some(naming) = &self.pooling.names
            && let Some(message) = naming.in_names_of_client(field(body, b'M').unwrap_or_default())
        {
            return MessageAction::Replace(amended(body, &[(b'M', &message)]));
        }
        if header.total == seen && self.tracker.status() == b'E' && is_of_ours(body) {
            // Preparing failed because the transaction is aborted. Report what a dedicated backend would.
            let why = &b"current transaction is aborted, commands ignored until end of transaction block"[..];
            return MessageAction::Replace(amended(body, &[(b'C', b"25P02"), (b'M', why)]));
        }
        if header.total == seen && self.failed_block.restored && field(body, b'C') == Some(b"3B001") {
            let why = &b"The transaction was lost with its server. Nothing of it has been committed."[..];
            return MessageAction::Replace(amended(
                body,
                &[(b'D', why), (b'H', b"End it, and retry the transaction.")],
            ));
        }
        if header.total == seen && self.guard.is_of_refused(field(body, b'M')) {
            return MessageAction::Replace(refusal_behind(field(body, b'M').unwrap_or_default()).bytes());
        }
        if header.total == seen
            && self.handle.is_reading()
            && let Some(error) = with_hint(body)
        {
            return MessageAction::Replace(error);
        }
        judged
    }
}

/// From PostgreSQL 17 on, the instance refuses the statement itself.
fn alter_system_warning() -> quorate_model::SqlError {
    quorate_model::SqlError::warning(
        "ALTER SYSTEM reaches no other replica, and is erased when this one restarts",
    )
    .hint("Use ALTER DATABASE server.database SET on the admin port.")
}

/// Whether an error reports a missing statement with a generated name.
fn is_of_ours(body: &[u8]) -> bool {
    field(body, b'C') == Some(b"26000") && field(body, b'M').is_some_and(names_a_statement)
}

fn backend_key(body: &[u8]) -> Option<(i32, u32)> {
    let (pid, secret) = body.split_first_chunk::<4>()?;
    let secret = <[u8; 4]>::try_from(secret).ok()?;
    Some((i32::from_be_bytes(*pid), u32::from_be_bytes(secret)))
}
