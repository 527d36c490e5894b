//! Lets no notification fall between two primaries in a switchover.
//!
//! Sessions that listen leave the old gate last. Their entry nodes then announce them to the gates of all copies, and
//! the one that opens admits no other session until they listen again.

use super::{Gate, Inner, State};
use std::collections::hash_map::Entry;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long other sessions wait for a listener. Listeners wait for each other within one call, so it is below
/// [`CALL_DEADLINE`](crate::config::CALL_DEADLINE).
const LISTENER_WAIT: Duration = Duration::from_secs(4);
/// How long an announcement holds. A switchover takes less.
const ANNOUNCEMENT_LIFE: Duration = Duration::from_secs(30);
const MAX_AWAITED: usize = 65_536;

/// What an idle listener at a draining gate does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerStep {
    /// Another session may still notify.
    Wait,
    /// None can any more: fetch what the backend has not sent yet.
    Flush,
    Leave,
}

impl Inner {
    fn has_only_listeners(&self) -> bool {
        self.parked.len() == self.sessions.len()
    }

    pub(super) fn wake_if_only_listeners(&self) {
        if self.has_only_listeners() {
            self.sessions.values().for_each(|slot| slot.wake());
        }
    }
}

impl Gate {
    pub(super) fn next_listener_step(&self, session: u64) -> ListenerStep {
        let mut inner = self.inner.lock();
        if inner.state != State::Draining {
            return ListenerStep::Leave;
        }
        if let Entry::Vacant(place) = inner.parked.entry(session) {
            place.insert(false);
            inner.wake_if_only_listeners();
        }
        match inner.has_only_listeners().then(|| inner.parked.insert(session, true)) {
            None => ListenerStep::Wait,
            Some(Some(true)) => ListenerStep::Leave,
            Some(_) => ListenerStep::Flush,
        }
    }

    /// It comes too late once the gate is open.
    pub(crate) fn await_listener(&self, listener: u64) {
        let (mut inner, now) = (self.inner.lock(), Instant::now());
        if inner.state != State::Open && inner.awaited.len() < MAX_AWAITED {
            inner.awaited.retain(|_, until| *until > now);
            inner.awaited.insert(listener, now + ANNOUNCEMENT_LIFE);
        }
    }

    /// Whether no session could notify here before this one listened again. It may itself, so it waits for the others.
    pub(crate) async fn listener_is_back(&self, listener: u64) -> bool {
        let was_awaited = self.inner.lock().awaited.remove(&listener).is_some();
        self.changes.send_modify(|n| *n += 1);
        if was_awaited && self.passing().is_ok() {
            self.until_listeners_are_back().await;
        }
        was_awaited
    }

    pub(crate) async fn until_listeners_are_back(&self) {
        let (mut changes, limit) = (self.changes.subscribe(), Instant::now() + LISTENER_WAIT);
        loop {
            {
                let (mut inner, now) = (self.inner.lock(), Instant::now());
                inner.awaited.retain(|_, until| *until > now && now < limit);
                if inner.awaited.is_empty() {
                    return;
                }
            }
            let _ = timeout_at(limit, changes.changed()).await;
        }
    }
}
