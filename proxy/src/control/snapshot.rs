//! The sessions that wait at this node's client port, for the history of active sessions.

use super::SessionControl;
use crate::session::registry::pool_of;
use crate::session_facts::SessionFilter;
use crate::session_handle::SessionDelay;
use quorate_model::DatabaseId;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryState {
    /// The session's request was sent to a primary.
    Busy,
    WaitsForPool,
    Paused,
    /// The session waits for a primary, or for a backend to start.
    Connects,
    /// The session's last attempt did not reach the primary's node.
    CannotReachPrimary,
}

#[derive(Clone, Debug)]
pub struct EntrySnapshot {
    pub database: DatabaseId,
    pub state: EntryState,
    pub role: Box<str>,
    pub application: Box<str>,
    /// With its literals. Empty if it is unknown.
    pub statement: Box<[u8]>,
}

impl SessionControl {
    /// The sessions that wait for a backend, and the busy ones of the databases that `lacks_primary`.
    pub fn snapshot_here(&self, lacks_primary: impl Fn(DatabaseId) -> bool) -> Vec<EntrySnapshot> {
        let mut found = Vec::new();
        let mut pools = Vec::new();
        self.0.sessions.for_each(&SessionFilter::default(), |slot, facts| {
            // A session whose primary is on this node also waits at the gate, which is sampled by itself.
            let state = match slot.delay() {
                Some(SessionDelay::Queue | SessionDelay::LogRate) => return,
                _ if slot.is_waiting() && slot.is_primary_unreachable() => EntryState::CannotReachPrimary,
                _ if slot.is_waiting() => EntryState::Connects,
                _ if slot.activity().is_busy() && lacks_primary(facts.database) => EntryState::Busy,
                _ => return,
            };
            pools.push(pool_of(facts.database, slot));
            found.push(EntrySnapshot {
                database: facts.database,
                state,
                role: facts.role.clone(),
                application: facts.application.clone(),
                statement: slot.waiting_statement().unwrap_or_default(),
            });
        });
        if found.is_empty() {
            return found;
        }
        let paused = self.pauses_here();
        let mut queued =
            BTreeMap::from_iter(self.0.pools.rows().into_iter().map(|pool| (pool.id(), pool.waiting)));
        for (session, pool) in
            found.iter_mut().zip(pools).filter(|(session, _)| session.state == EntryState::Connects)
        {
            if paused.contains(&None) || paused.contains(&Some(session.database)) {
                session.state = EntryState::Paused;
            } else if let Some(count @ 1..) = queued.get_mut(&pool) {
                *count -= 1;
                session.state = EntryState::WaitsForPool;
            }
        }
        found
    }
}
