//! Asking the server what it holds for the session, between the client's requests.
//!
//! Whether a session can be moved when its server is lost depends on that, and afterwards nobody can be asked. So once
//! something may have changed and the session has been quiet for a moment, a question of ours goes to the server; its
//! answer stays here. What the client sends meanwhile waits for the answer, as it would wait for any request before it.

use super::{Relay, Role};
use crate::codec::gate_message::{CONTROL, Control};
use crate::codec::header::{HEADER_BYTES, Header};
use crate::config::INQUIRE_AFTER;
use crate::protocol::state_query::{Answer, Asks, ReplyOwner, StateQuery};
use std::pin::Pin;
use std::task::Context;
use tokio::time::Sleep;

/// The proxy's query for the session's state.
#[derive(Debug, Default)]
pub(super) struct StateQuerySchedule {
    /// What the server is being asked on the session's behalf.
    pub(super) running: Option<Box<StateQuery>>,
    /// When it will be asked.
    pub(super) timer: Option<Pin<Box<Sleep>>>,
}

impl Relay {
    /// Between transactions, with everything known that is to be taken along.
    pub(super) fn may_leave(&self) -> bool {
        self.tracker.is_idle()
            && !self.up.has_unsent()
            && self.state_query.running.is_none()
            && !self.may_inquire()
    }

    pub(super) fn may_inquire(&self) -> bool {
        // At another node's gate only for a session that is about to leave.
        let is_stale = match &self.entry_reports.unasked {
            Some(unasked) => self.parking && unasked.is_stale(),
            None => self.role == Role::Entry && self.tracker.state().is_stale(),
        };
        is_stale
            && self.tracker.is_idle()
            && self.state_query.running.is_none()
            && self.server.as_ref().is_some_and(|server| !server.deaf && !server.told_end)
            && self.failed_block.pending.is_none()
            && !self.client_state.ended
            && !self.up.has_unsent()
            // What waits for the next server does not wait for the answer.
            && (self.parking || !self.up.has_unjudged())
            && self.up.at_boundary()
    }

    /// Asks, when it is time to. True: it was asked.
    pub(super) fn poll_inquire(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.may_inquire() {
            return false;
        }
        // Others may wait for a server that is shared.
        let state = self.tracker.state();
        if !self.parking && self.pooling.names.is_none() && !state.is_suspected() && !state.is_told_quickly()
        {
            let at =
                self.state_query.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(INQUIRE_AFTER)));
            if at.as_mut().poll(cx).is_pending() {
                return false;
            }
        }
        // A cancel of the request before would hit the question.
        if self.is_being_cancelled() {
            return false;
        }
        self.state_query.timer = None;
        let Some(unasked) = &self.entry_reports.unasked else {
            let question = self.tracker.ask_for_state().question();
            self.up.insert(&question);
            self.sent_up += question.len() as u64;
            self.state_query.running = Some(Box::default());
            return true;
        };
        // Nothing that came from the other node: it is not counted.
        self.up.insert(&unasked.ask().question());
        self.state_query.running = Some(Box::new(StateQuery::for_another()));
        true
    }

    /// Whether a message of the server, of which `seen` bytes are there, answers a question of ours.
    #[inline]
    pub(super) fn is_for_us(&mut self, header: Header, seen: usize) -> bool {
        let body = &self.down.unjudged()[HEADER_BYTES..seen];
        // Between the gate at the other node and this one, whatever is being answered.
        if header.tag == CONTROL {
            return false;
        }
        if self.tracker.listens() && self.tracker.hear(header.tag, body) {
            if header.tag == b'E'
                && let Some(naming) = &mut self.pooling.names
            {
                naming.exchange_failed();
            }
            return true;
        }
        let Some(inquiry) = &mut self.state_query.running else { return false };
        match inquiry.hear(header.tag, body, seen == header.total) {
            ReplyOwner::Others => return false,
            ReplyOwner::Ours => {}
            ReplyOwner::End => {
                let mut inquiry = self.state_query.running.take().unwrap_or_default();
                let messages = inquiry.messages();
                let answer = inquiry.conclude();
                self.evidence.on_server_state(answer.as_ref());
                let Some(unasked) = &mut self.entry_reports.unasked else {
                    self.learn(answer);
                    return true;
                };
                let Asks { kinds, names, .. } = unasked.ask();
                // Once: what the server does not say now the other node has to do without.
                unasked.asked();
                if let Some(messages) = messages {
                    let holds = Control::Holds { kinds: kinds.bits(), names, messages };
                    self.down.insert(&holds.bytes());
                }
            }
        }
        true
    }

    fn learn(&mut self, answer: Option<Answer>) {
        if let (Some(listed), Some(naming)) = (self.tracker.learn(answer), &mut self.pooling.names) {
            naming.learn(&listed);
        }
    }

    /// The gate at the other node has asked, because the session is about to leave it.
    pub(super) fn is_told_state(&mut self, asked: &Asks, messages: &[u8]) {
        if self.state_query.running.is_none() {
            self.tracker.ask_for_state();
        }
        let answer = StateQuery::read(messages).filter(|_| asked.cover(self.tracker.state().asks()));
        self.learn(answer);
    }

    /// At the gate of a session that entered elsewhere: reads along what the server answers to the other node's question.
    pub(super) fn overhear(&mut self, header: Header) {
        let body = &self.down.unjudged()[HEADER_BYTES..header.total];
        let Some(overheard) = &mut self.entry_reports.observed_query else { return };
        if overheard.hear(header.tag, body, true) == ReplyOwner::End {
            let answer = self.entry_reports.observed_query.take().unwrap_or_default().conclude();
            self.evidence.on_server_state(answer.as_ref());
            if let Some(unasked) = &mut self.entry_reports.unasked {
                unasked.asked();
            }
        }
    }
}
