//! Keeps a copy of the request in flight to a remote gate, and requeues it if it was not delivered.

use super::{Relay, RelaySide};

impl Relay {
    #[inline]
    pub(super) fn keeps_replay(&self) -> bool {
        self.role == RelaySide::Entry && self.server.as_ref().is_some_and(|s| s.permit.is_none())
    }

    /// Starts a new copy if no request is in flight. A deferred BEGIN belongs to the request that follows.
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

    /// The byte count that a gate reports as delivered.
    pub fn taken(&self) -> u64 {
        self.sent_up
    }

    /// Requeues requests that never reached PostgreSQL because the gate took only `delivered` bytes.
    /// `released`: the gate drained between transactions and so answered all it took.
    ///
    /// Requests inside an open transaction are never requeued: a new backend would report success for their
    /// COMMIT. A request that starts a transaction is.
    pub fn requeue_undelivered(&mut self, delivered: u64, released: bool) -> bool {
        if self.tracker.is_idle() || !self.up.at_boundary() {
            return false;
        }
        // Requeuing would also forget the state changes of the answered requests.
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

    /// Whether a request is in flight to a remote gate, which alone knows if it was delivered.
    pub fn awaits_final_report(&self) -> bool {
        !self.tracker.is_quiet() && self.server.as_ref().is_some_and(|s| s.permit.is_none())
    }
}
