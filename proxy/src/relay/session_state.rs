//! Runs the state query between the client's requests.
//!
//! A lost backend cannot be queried, so the query runs soon after a possible change, once the session is
//! idle. The proxy consumes the reply. Client messages wait for it as for any earlier request.

use super::{Relay, RelaySide};
use crate::codec::gate_message::{GATE_MESSAGE_TAG, GateMessage};
use crate::codec::header::{HEADER_BYTES, Header};
use crate::config::STATE_QUERY_DELAY;
use crate::protocol::state_query::{BackendState, ReplyOwner, StateQuery, StateRequest};
use std::pin::Pin;
use std::task::Context;
use tokio::time::Sleep;

/// The proxy's query for the session's state.
#[derive(Debug, Default)]
pub(super) struct StateQuerySchedule {
    pub(super) running: Option<Box<StateQuery>>,
    /// Delays the next query.
    pub(super) timer: Option<Pin<Box<Sleep>>>,
}

impl Relay {
    /// Whether the session is between transactions and its state is known.
    pub(super) fn may_leave(&self) -> bool {
        self.tracker.is_idle()
            && !self.up.has_unsent()
            && self.state_query.running.is_none()
            && !self.may_query_state()
    }

    pub(super) fn may_query_state(&self) -> bool {
        // A remote gate queries only while it drains.
        let is_stale = match &self.entry_reports.unasked {
            Some(unasked) => self.draining && unasked.is_stale(),
            None => self.role == RelaySide::Entry && self.tracker.state().is_stale(),
        };
        is_stale
            && self.tracker.is_idle()
            && self.state_query.running.is_none()
            && self.server.as_ref().is_some_and(|server| !server.write_failed && !server.write_closed)
            && self.failed_block.pending.is_none()
            && !self.client_state.ended
            && !self.up.has_unsent()
            // While draining, buffered requests wait for the next backend and do not delay the query.
            && (self.draining || !self.up.has_unprocessed())
            && self.up.at_boundary()
    }

    /// Sends the query if it is due, and returns whether it did.
    pub(super) fn poll_state_query(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.may_query_state() {
            return false;
        }
        // No delay for a pooled backend, which other clients may be waiting for.
        let state = self.tracker.state();
        if !self.draining
            && self.pooling.names.is_none()
            && !state.is_suspected()
            && !state.is_cheap_to_query()
        {
            let at =
                self.state_query.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(STATE_QUERY_DELAY)));
            if at.as_mut().poll(cx).is_pending() {
                return false;
            }
        }
        // A cancel of the previous request would hit the query.
        if self.is_being_cancelled() {
            return false;
        }
        self.state_query.timer = None;
        let Some(unasked) = &self.entry_reports.unasked else {
            let question = self.tracker.ask_for_state().query_messages();
            self.up.insert(&question);
            self.sent_up += question.len() as u64;
            self.state_query.running = Some(Box::default());
            return true;
        };
        // Not counted in `sent_up`, because it did not come from the entry node.
        self.up.insert(&unasked.ask().query_messages());
        self.state_query.running = Some(Box::new(StateQuery::for_another()));
        true
    }

    /// Returns true if the message, of which `seen` bytes are buffered, answers the proxy's own request.
    #[inline]
    pub(super) fn consume_own_reply(&mut self, header: Header, seen: usize) -> bool {
        let body = &self.down.unprocessed()[HEADER_BYTES..seen];
        // Gate messages are never part of a reply.
        if header.tag == GATE_MESSAGE_TAG {
            return false;
        }
        if self.tracker.expects_own_reply() && self.tracker.consume_own_reply(header.tag, body) {
            if header.tag == b'E'
                && let Some(naming) = &mut self.pooling.names
            {
                naming.exchange_failed();
            }
            return true;
        }
        let Some(query) = &mut self.state_query.running else { return false };
        match query.on_server_message(header.tag, body, seen == header.total) {
            ReplyOwner::Others => return false,
            ReplyOwner::Ours => {}
            ReplyOwner::End => {
                let mut query = self.state_query.running.take().unwrap_or_default();
                let messages = query.messages();
                let answer = query.conclude();
                self.evidence.on_server_state(answer.as_ref());
                let Some(unasked) = &mut self.entry_reports.unasked else {
                    self.learn(answer);
                    return true;
                };
                let StateRequest { kinds, names, .. } = unasked.ask();
                // There is no retry if the query failed.
                unasked.asked();
                if let Some(messages) = messages {
                    let holds = GateMessage::Holds { kinds: kinds.bits(), names, messages };
                    self.down.insert(&holds.bytes());
                }
            }
        }
        true
    }

    fn learn(&mut self, answer: Option<BackendState>) {
        if let (Some(listed), Some(naming)) = (self.tracker.learn(answer), &mut self.pooling.names) {
            naming.learn(&listed);
        }
    }

    /// Applies the state that a draining remote gate queried.
    pub(super) fn on_state_report(&mut self, asked: &StateRequest, messages: &[u8]) {
        if self.state_query.running.is_none() {
            // The gate also asks after a rollback. Its answer need not cover what a lost transaction once named.
            if !self.tracker.state().is_stale() && self.tracker.describe().is_none() {
                return;
            }
            self.tracker.ask_for_state();
        }
        let answer = StateQuery::read(messages).filter(|_| asked.cover(self.tracker.state().asks()));
        self.learn(answer);
    }

    /// Lets a remote gate read the reply to the entry node's state query.
    pub(super) fn observe_state_reply(&mut self, header: Header) {
        let body = &self.down.unprocessed()[HEADER_BYTES..header.total];
        let Some(overheard) = &mut self.entry_reports.observed_query else { return };
        if overheard.on_server_message(header.tag, body, true) == ReplyOwner::End {
            let answer = self.entry_reports.observed_query.take().unwrap_or_default().conclude();
            self.evidence.on_server_state(answer.as_ref());
            if let Some(unasked) = &mut self.entry_reports.unasked {
                unasked.asked();
            }
        }
    }
}
