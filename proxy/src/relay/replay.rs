//! Keeps a copy of the request in flight to a remote gate, and requeues it if it was not delivered.

use super::{Relay, Role};

impl Relay {
    #[inline]
    pub(super) fn keeps_replay(&self) -> bool {
        self.role == Role::Entry && self.server.as_ref().is_some_and(|s| s.pass.is_none())
    }

    /// A message follows; one that comes when all is quiet begins a request. What opens a block before it belongs to it.
    pub(super) fn begin_replay(&mut self, quiet: bool) {
        if quiet && !self.tracker.has_sent_opening() {
            self.replay.begin(self.sent_up);
        }
    }

    pub(super) fn note_request(&mut self, quiet: bool, message: &[u8]) {
        if self.keeps_replay() {
            self.begin_replay(quiet);
            self.replay.add(message);
        }
    }

    /// Bytes of the client that were taken for the server: what a gate reports as delivered.
    pub fn taken(&self) -> u64 {
        self.sent_up
    }

    /// What is in flight never reached Postgres, whose gate took only the first `delivered` bytes: it will be sent again.
    /// `released`: the gate let go between transactions, and so has answered all that it took.
    ///
    /// Not when it was part of a transaction: that is gone, and its COMMIT, sent again, would be answered with success by
    /// a server that knows of no transaction. A transaction that it would have begun is begun anew.
    pub fn take_back(&mut self, delivered: u64, released: bool) -> bool {
        if self.tracker.is_idle() || !self.up.at_boundary() {
            return false;
        }
        // What those before have changed would be forgotten with those that are taken back.
        let unanswered =
            (released && self.tracker.describe().is_none()).then(|| self.tracker.outstanding().0);
        let in_transaction = self.tracker.in_transaction();
        let Some((bytes, opens_block)) = self.replay.take(delivered, in_transaction, unanswered) else {
            return false;
        };
        self.up.discard_unsent();
        self.tracker.reset();
        self.up.put_back(&bytes);
        if opens_block {
            self.tracker.opens_here();
            self.begin.pending = true;
        }
        true
    }

    /// Something is in flight to a gate at another node, which alone knows whether Postgres has got it.
    pub fn awaits_last_word(&self) -> bool {
        !self.tracker.is_quiet() && self.server.as_ref().is_some_and(|s| s.pass.is_none())
    }
}
