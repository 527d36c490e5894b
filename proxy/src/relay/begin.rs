//! A transaction block that was opened for the client, and not yet at the server.
//!
//! A plain BEGIN changes nothing at the server that anybody else could see, and it is nearly always followed at once by the
//! first statement. So it is answered here, and goes to the server in front of that statement, in the same write: one round
//! trip less a transaction, for the client, for the relay and for the backend. When nothing follows for a moment
//! ([`OPEN_AFTER`](crate::config::OPEN_AFTER)), it goes alone: the transaction's time (`now()`) and what others see of it (`pg_stat_activity`) are
//! those of the client's BEGIN, later by that moment at most.
//!
//! What follows must never be carried out outside the block, should the server refuse to open it. In front of a statement it
//! is therefore opened by the extended protocol, without a Sync: a server that has refused ignores everything up to the next
//! Sync, a Query too (PostgreSQL, `tcop/postgres.c`, `ignore_till_sync`), and the session is told that its transaction is
//! lost. Where it goes alone, what follows waits for its answer.
//!
//! A session that was told of its block and has sent nothing else can be moved: the next server opens it. So can one whose
//! gate, at another node, let it go before the opening arrived there.

use super::{Relay, Role};
use crate::codec::header::{HEADER_BYTES, Header};
use crate::codec::reply::{command_complete, ready_for_query};
use crate::protocol::begin::{AHEAD, ALONE, opens_plainly};
use crate::protocol::commit_outcome::opened;
use crate::scheduling::delayed_wake;
use tokio::time::Instant;

impl Relay {
    /// Whether the message at the front, with nothing behind it, is a BEGIN that can be answered here; it then has been.
    pub(super) fn opens_block_here(&mut self, header: Header) -> bool {
        let message = self.up.unjudged();
        if header.tag != b'Q'
            || message.len() != header.total
            || self.begin.pending
            || self.role != Role::Entry
            || !self.tracker.is_idle()
            || !opens_plainly(&message[HEADER_BYTES..])
            || self.state_query.running.is_some()
            || self.failed_block.pending.is_some()
            || !self.down.at_boundary()
            || self.down.has_unjudged()
        {
            return false;
        }
        let tag = opened(&message[HEADER_BYTES..]);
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

    /// The client's next message belongs into a block that the server has not opened yet.
    #[inline]
    pub(super) fn open_block_for(&mut self, tag: u8) {
        if self.begin.goes_before(tag) {
            self.open_block(&AHEAD, false);
        }
    }

    fn open_block(&mut self, messages: &[u8], alone: bool) {
        self.begin.pending = false;
        self.forget_open_block();
        self.send_prelude();
        if self.keeps_replay() {
            self.begin_replay(true);
            self.replay.opens_block();
        }
        self.up.insert(messages);
        self.sent_up += messages.len() as u64;
        self.tracker.open_block(alone);
    }

    /// Opens the block at the server when the client sends nothing else for a moment. True: it was sent.
    pub(super) fn poll_open_block(&mut self) -> bool {
        if !self.begin.pending || self.server.is_none() || self.up.has_unjudged() || !self.may_judge_up() {
            return false;
        }
        if self.is_being_cancelled() {
            return false;
        }
        match self.begin.open_at {
            None => {
                self.begin.open_at = self.begin.opens_alone.then(|| delayed_wake::wake_soon(&self.slot));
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
            self.slot.end_moment();
        }
    }
}
