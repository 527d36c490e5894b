//! Counts a database's sessions over all nodes, at the gate of its primary.
//!
//! The gate notes each login that it admits, and is not told when a session ends. Only when the count reaches the limit
//! does it ask the nodes which ones are left.

use super::Gate;
use parking_lot::Mutex;
use quorate_clock::unix_ms;
use quorate_clock::{BootTime, boot_now};
use quorate_model::{DatabaseId, NodeId, Term};
use quorate_throttle::{Level, Resource, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The sessions that entered at this node, each with whether its login was admitted.
#[derive(Debug, Default)]
pub struct LocalSessions(Mutex<BTreeMap<DatabaseId, BTreeMap<u64, bool>>>);

/// Counts until it is dropped.
#[derive(Debug)]
pub struct LocalSession {
    all: Arc<LocalSessions>,
    database: DatabaseId,
    id: u64,
}

impl LocalSessions {
    pub fn begin(self: &Arc<Self>, database: DatabaseId) -> LocalSession {
        let mut all = self.0.lock();
        let sessions = all.entry(database).or_default();
        // By the clock, so that a restarted daemon repeats no id.
        let id = boot_now().max(sessions.last_key_value().map_or(0, |(last, _)| last + 1));
        sessions.insert(id, false);
        LocalSession { all: Arc::clone(self), database, id }
    }

    pub fn of(&self, database: DatabaseId) -> Vec<(u64, bool)> {
        self.0.lock().get(&database).into_iter().flatten().map(|(id, admitted)| (*id, *admitted)).collect()
    }

    pub fn counts(&self) -> Vec<(DatabaseId, u64)> {
        self.0.lock().iter().map(|(database, sessions)| (*database, sessions.len() as u64)).collect()
    }
}

impl LocalSession {
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn admitted(&self) {
        self.all.0.lock().entry(self.database).or_default().insert(self.id, true);
    }
}

impl Drop for LocalSession {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        let sessions = all.entry(self.database).or_default();
        sessions.remove(&self.id);
        if sessions.is_empty() {
            all.remove(&self.database);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Census {
    sessions: BTreeSet<(NodeId, u64)>,
    /// The gate's generation, if it has seen every login since all nodes were asked.
    complete_in: Option<u64>,
    asked_at: BootTime,
}

impl Gate {
    /// Applies the limits of logins and sessions. `ask` returns the sessions of these nodes, or of all; a node that does
    /// not answer has none.
    pub(crate) async fn admit_login<F: Future<Output = Vec<(NodeId, Vec<(u64, bool)>)>>>(
        &self,
        session: (NodeId, u64),
        ask: impl FnOnce(Option<BTreeSet<NodeId>>) -> F,
    ) -> Result<(), Verdict> {
        let (allowance, arrived) = (&self.allowance, boot_now());
        let Ok(open) = self.passing() else { return Ok(()) };
        allowance.admit_login(arrived, unix_ms())?;
        let mut census = self.census.lock().await;
        let Some(limit) = allowance.limit(Term::Sessions) else {
            *census = Census::default();
            return Ok(());
        };
        // A login may ask twice.
        census.sessions.remove(&session);
        let is_complete = census.complete_in == Some(open.generation);
        if !is_complete || census.sessions.len() as u64 >= limit && census.asked_at <= arrived {
            let asked_at = boot_now();
            let answers =
                ask(is_complete.then(|| census.sessions.iter().map(|(node, _)| *node).collect())).await;
            let all = answers
                .into_iter()
                .flat_map(|(node, ids)| ids.into_iter().map(move |(id, admitted)| ((node, id), admitted)));
            // An admission may still be on its way to the node.
            let sessions = all
                .filter(|(id, admitted)| *admitted || census.sessions.contains(id))
                .map(|(id, _)| id)
                .collect();
            *census = Census { sessions, complete_in: Some(open.generation), asked_at };
        }
        let count = census.sessions.len() as u64;
        if count >= limit {
            return Err(allowance.reached(Resource::Sessions, Level::Hard, (count, limit), unix_ms()));
        }
        census.sessions.insert(session);
        Ok(())
    }
}
