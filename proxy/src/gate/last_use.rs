//! When a database was last used, so that the periodic checks of an idle one can be left out.

use super::Gate;
use std::time::{Duration, Instant};

/// PostgreSQL publishes a backend's statistics up to ten seconds after its last transaction.
const SETTLE_TIME: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct LastUse {
    /// The result of [`Gate::uses`] at the last sample.
    sampled_uses: u64,
    has_other_use: bool,
    at: Option<Instant>,
}

impl Gate {
    /// Records a use without a session at this gate: a client waits, or a change arrives from another database.
    pub fn note_use(&self) {
        self.last_use.lock().has_other_use = true;
    }

    /// Whether a client has used the database or waited for it since the last call.
    pub fn take_client_use(&self) -> bool {
        let uses = self.uses();
        let mut last = self.last_use.lock();
        let has_changed = uses.is_none_or(|uses| std::mem::replace(&mut last.sampled_uses, uses) != uses);
        std::mem::take(&mut last.has_other_use) || has_changed
    }

    /// The agent supplies the time, because it also sees transactions that belong to no session.
    pub fn set_last_use(&self, at: Instant) {
        self.last_use.lock().at = Some(at);
    }

    /// Whether a check that began at that time has seen all that the tenant has done.
    pub fn is_idle_since(&self, at: tokio::time::Instant) -> bool {
        self.last_use.lock().at.is_some_and(|used_at| used_at + SETTLE_TIME <= at.into_std())
    }
}
