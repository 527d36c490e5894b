//! Answers a plain BEGIN at once and sends it with the first statement, which saves a round trip per
//! transaction.
//!
//! If no statement follows within [`BEGIN_DELAY`](crate::config::BEGIN_DELAY), the BEGIN is sent alone.
//! `now()` and `pg_stat_activity` lag by at most that delay.
//!
//! If the BEGIN fails, nothing may run outside the block. It therefore precedes a statement as
//! extended-protocol messages without Sync: after an error PostgreSQL skips everything up to the next Sync,
//! even a Query (`ignore_till_sync` in `tcop/postgres.c`), and the transaction is reported as lost. After a
//! BEGIN sent alone, messages wait for its reply.
//!
//! A session can still move while its BEGIN is deferred, or was not delivered by a remote gate.

use super::{Relay, RelaySide};
use crate::codec::header::{HEADER_BYTES, Header};
use crate::codec::reply::{command_complete, ready_for_query};
use crate::protocol::begin::{AHEAD, ALONE, is_plain_begin};
use crate::protocol::commit_outcome::begin_tag;
use crate::scheduling::delayed_wake;
use tokio::time::Instant;

impl Relay {
    /// Returns true if the only buffered message was a plain BEGIN, which is now answered.
    pub(super) fn answer_begin_locally(&mut self, header: Header) -> bool {
        let message = self.up.unprocessed();
        if header.tag != b'Q'
            || message.len() != header.total
            || self.begin.pending
            || self.role != RelaySide::Entry
            || !self.tracker.is_idle()
            || !is_plain_begin(&message[HEADER_BYTES..])
            // An idle backend would deliver notifications into what the client takes for a block.
            || self.tracker.state().may_listen()
            || self.state_query.running.is_some()
            || self.failed_block.pending.is_some()
            || !self.down.at_boundary()
            || self.down.has_unprocessed()
        {
            return false;
        }
        let tag = begin_tag(&message[HEADER_BYTES..]);
        if let Some(naming) = &mut self.pooling.names {
            // A Query ends the unnamed statement.
            naming.forget(message);
        }
        self.tracker.opens_here();
        self.up.remove(header.total);
        self.down.insert(&command_complete(tag));
        self.down.insert(&ready_for_query(b'T'));
        self.begin.pending = true;
        true
    }

    /// Sends a deferred BEGIN before the client's next message.
    #[inline]
    pub(super) fn open_block_for(&mut self, tag: u8) {
        if self.begin.goes_before(tag) {
            self.open_block(&AHEAD, false);
        }
    }

    fn open_block(&mut self, messages: &[u8], alone: bool) {
        self.begin.pending = false;
        self.forget_open_block();
        self.send_prelude(b'Q');
        if self.keeps_replay() {
            self.begin_replay(true);
            self.replay.opens_block();
        }
        self.up.insert(messages);
        self.sent_up += messages.len() as u64;
        self.tracker.open_block(alone);
    }

    /// Sends a deferred BEGIN alone after the delay, and returns whether it did.
    pub(super) fn poll_open_block(&mut self) -> bool {
        if !self.begin.pending || self.server.is_none() || self.up.has_unprocessed() || !self.may_forward() {
            return false;
        }
        if self.is_being_cancelled() {
            return false;
        }
        match self.begin.open_at {
            None => {
                self.begin.open_at = self.begin.opens_alone.then(|| delayed_wake::wake_soon(&self.handle));
                false
            }
            Some(at) if Instant::now() < at => false,
            Some(_) => {
                self.open_block(&ALONE, true);
                true
            }
        }
    }

    pub(super) fn forget_open_block(&mut self) {
        if self.begin.open_at.take().is_some() {
            self.handle.cancel_delayed_wake();
        }
    }
}
