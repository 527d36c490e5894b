//! Keeps a session that listens on a draining primary until it has every notification.

use super::{Relay, RelaySide};
use crate::gate::ListenerStep;

const SYNC: [u8; 5] = [b'S', 0, 0, 0, 4];

impl Relay {
    /// For an idle session that is to leave. After `false`, a change wakes it.
    pub(super) fn has_last_notifications(&mut self) -> bool {
        let listens = match self.role {
            RelaySide::Entry => self.tracker.state().may_listen(),
            RelaySide::Gate { .. } => self.entry_reports.may_listen,
        };
        let Some(permit) = self.server.as_ref().and_then(|server| server.permit.as_ref()).filter(|_| listens)
        else {
            return true;
        };
        match permit.next_listener_step() {
            ListenerStep::Wait => false,
            // PostgreSQL sends what it was signalled before it answers.
            ListenerStep::Flush => {
                self.up.insert(&SYNC);
                self.tracker.exchange();
                false
            }
            ListenerStep::Leave => !self.tracker.expects_own_reply(),
        }
    }
}
