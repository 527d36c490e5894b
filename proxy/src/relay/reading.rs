//! What the relay does for a reading session on a secondary: it holds requests for the read index, and notices conflicts.

use super::{Relay, RelayEvent, RelaySide};
use crate::gate::{IS_BEHIND, IndexWait};
use crate::protocol::reading::has_recovery_conflict;
use crate::sql::Effects;
use std::time::Duration;
use tokio::time::Instant;

/// How long a session that cannot move without loss waits for a secondary that is behind.
const BEHIND_LIMIT: Duration = Duration::from_secs(5);

/// The state that a session can leave on a secondary, and that no other backend can be given.
const PINNING: Effects = Effects::CURSOR.with(Effects::LOCK).with(Effects::LIBRARY).with(Effects::RANDOM);

/// Kept next to PostgreSQL, for one backend.
#[derive(Debug, Default)]
pub(super) struct IndexWaitState {
    pub(super) is_waiting: bool,
    /// Some while a request waits and the secondary is behind.
    behind_since: Option<Instant>,
    may_be_pinned: bool,
}

impl IndexWaitState {
    #[inline]
    pub(super) fn on_effects(&mut self, effects: Effects) {
        self.may_be_pinned |= effects.has(PINNING);
    }
}

impl Relay {
    #[inline]
    pub fn is_on_secondary(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.is_on_secondary)
    }

    /// Whether the relay is draining because its secondary is behind.
    pub fn is_behind(&self) -> bool {
        self.index_wait.behind_since.is_some()
    }

    /// Whether the client's messages must wait for replay. If so, the session is woken when the round ends or the
    /// secondary falls behind.
    #[inline]
    pub(super) fn waits_for_index(&mut self) -> bool {
        let Some(permit) = self.server.as_mut().and_then(|server| server.permit.as_mut()) else {
            return false;
        };
        match permit.index_wait(self.up.received(), true) {
            IndexWait::Reached => {
                self.end_index_wait();
                return false;
            }
            IndexWait::Waits => {}
            IndexWait::Behind => self.leave_or_wait(),
        }
        self.index_wait.is_waiting = true;
        true
    }

    #[inline]
    pub(super) fn end_index_wait(&mut self) {
        self.index_wait.is_waiting = false;
        if self.index_wait.behind_since.take().is_some() {
            self.handle.clear_waiting_statement();
        }
    }

    #[cold]
    fn leave_or_wait(&mut self) {
        if !self.is_behind() {
            self.note_waiting_statement();
        }
        let is_overdue =
            self.index_wait.behind_since.get_or_insert_with(Instant::now).elapsed() >= BEHIND_LIMIT;
        if self.tracker.is_idle() && (is_overdue || !self.index_wait.may_be_pinned) {
            self.draining = true;
            self.handle.wake();
        } else if is_overdue && self.tracker.outstanding().0 == 0 {
            self.from_client.stop = Some(Box::new(RelayEvent::ServerLost(IS_BEHIND.to_owned())));
            self.handle.wake();
        }
    }

    /// Whether PostgreSQL has cancelled requests for the sake of replay, and the primary can run them unnoticed.
    #[inline]
    pub(super) fn has_repeatable_conflict(&self) -> bool {
        self.role == RelaySide::Entry
            && self.is_on_secondary()
            && self.down.output() == self.replay.output_before
            && self.down.at_boundary()
            && has_recovery_conflict(self.down.unprocessed())
            && self.tracker.describe_after_abort().is_none()
            && self.lost_reads().is_some_and(|reads| reads.messages.is_some())
    }
}
