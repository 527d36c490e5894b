//! Counts a database's sessions over all nodes, at the gate of its primary. One gate also counts those of its server.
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

/// Other gates count for a server while they cannot reach this one, so it asks all nodes again after this time.
const SERVER_CENSUS_NANOS: u64 = 10_000_000_000;

/// The sessions of each node that has answered.
type CensusAnswers = Vec<(NodeId, Vec<(u64, bool)>)>;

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
        // By the clock, so that a restarted daemon repeats no id, and two databases have none in common.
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
    /// The period in which it has seen every login since all nodes were asked.
    complete_in: Option<(u64, u64)>,
    asked_at: BootTime,
}

impl Census {
    /// Fails with the count. `ask` returns the sessions of these nodes, or of all; a node that does not answer has none.
    async fn admit<F: Future<Output = CensusAnswers>>(
        &mut self,
        (session, arrived): ((NodeId, u64), BootTime),
        limit: Option<u64>,
        period: (u64, u64),
        ask: impl FnOnce(Option<BTreeSet<NodeId>>) -> F,
    ) -> Result<(), (u64, u64)> {
        let Some(limit) = limit else {
            *self = Census::default();
            return Ok(());
        };
        // A login may ask twice.
        self.sessions.remove(&session);
        let is_complete = self.complete_in == Some(period);
        if !is_complete || self.sessions.len() as u64 >= limit && self.asked_at <= arrived {
            let asked_at = boot_now();
            let answers =
                ask(is_complete.then(|| self.sessions.iter().map(|(node, _)| *node).collect())).await;
            let all = answers
                .into_iter()
                .flat_map(|(node, ids)| ids.into_iter().map(move |(id, admitted)| ((node, id), admitted)));
            // An admission may still be on its way to the node.
            let sessions = all
                .filter(|(id, admitted)| *admitted || self.sessions.contains(id))
                .map(|(id, _)| id)
                .collect();
            *self = Census { sessions, complete_in: Some(period), asked_at };
        }
        let count = self.sessions.len() as u64;
        if count >= limit {
            return Err((count, limit));
        }
        self.sessions.insert(session);
        Ok(())
    }
}

impl Gate {
    /// Applies the database's limits of logins and sessions.
    pub(crate) async fn admit_login<F: Future<Output = CensusAnswers>>(
        &self,
        session: (NodeId, u64),
        ask: impl FnOnce(Option<BTreeSet<NodeId>>) -> F,
    ) -> Result<(), Verdict> {
        let (allowance, arrived) = (&self.allowance, boot_now());
        let Ok(open) = self.passing() else { return Ok(()) };
        allowance.admit_login(arrived, unix_ms())?;
        let mut census = self.census.lock().await;
        let admitted =
            census.admit((session, arrived), allowance.limit(Term::Sessions), (open.generation, 0), ask);
        admitted.await.map_err(|full| allowance.reached(Resource::Sessions, Level::Hard, full, unix_ms()))
    }

    /// Counts a login to any database of this one's server. Fails with the count and the budget. A stand-in does not see
    /// the logins at other gates, so it asks the nodes each time.
    pub(crate) async fn admit_to_server<F: Future<Output = CensusAnswers>>(
        &self,
        session: (NodeId, u64),
        (budget, is_stand_in): (u64, bool),
        ask: impl FnOnce(Option<BTreeSet<NodeId>>) -> F,
    ) -> Result<(), (u64, u64)> {
        let (arrived, generation) = (boot_now(), self.passing().map_or(0, |open| open.generation));
        let mut census = self.server_census.lock().await;
        if is_stand_in && census.asked_at <= arrived {
            census.complete_in = None;
        }
        // Another budget may have followed a time without one, in which nothing was counted.
        let period = (generation, boot_now() / SERVER_CENSUS_NANOS + budget);
        census.admit((session, arrived), Some(budget), period, ask).await
    }
}
