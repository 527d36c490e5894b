//! The sessions of this node by database, so that they can be woken when a primary moves, and listed or ended.

use crate::route::{PrimaryLocation, locate_primary};
use crate::session_facts::{SessionCounts, SessionFacts, SessionFilter};
use crate::session_handle::SessionHandle;
use parking_lot::Mutex;
use quorate_model::{DatabaseId, OutcomeTracking, PartitionMap};
use quorate_tasks::begin_run;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// As many as a node takes by default.
pub const MAX_LISTED: usize = 20_000;

/// The sessions of each database, to be woken when its primary moves.
#[derive(Default)]
pub struct SessionRegistry {
    databases: Mutex<HashMap<DatabaseId, Route>>,
}

struct Route {
    place: PrimaryLocation,
    outcomes: Option<OutcomeTracking>,
    next: u64,
    sessions: HashMap<u64, (Arc<SessionHandle>, Box<SessionFacts>)>,
}

/// Unregisters the session on drop.
pub struct Registration {
    routes: Arc<SessionRegistry>,
    database: DatabaseId,
    number: u64,
    pub id: u64,
}

impl SessionRegistry {
    pub fn register(
        self: &Arc<Self>,
        facts: SessionFacts,
        slot: &Arc<SessionHandle>,
        now: PrimaryLocation,
    ) -> Registration {
        let SessionFacts { database, id, .. } = facts;
        let mut databases = self.databases.lock();
        let route = databases.entry(database).or_insert_with(|| Route {
            place: now,
            outcomes: None,
            next: 0,
            sessions: HashMap::new(),
        });
        let number = route.next;
        route.next += 1;
        route.sessions.insert(number, (Arc::clone(slot), Box::new(facts)));
        drop(databases);
        Registration { routes: Arc::clone(self), database, number, id }
    }

    /// Wakes the sessions of every database whose primary is elsewhere than before, or whose options have changed.
    fn follow(&self, map: &PartitionMap) {
        for (id, route) in self.databases.lock().iter_mut() {
            let now = (locate_primary(map, *id), map.databases.get(id).map(|d| d.options.outcomes));
            if now != (route.place, route.outcomes) {
                (route.place, route.outcomes) = now;
                route.sessions.values().for_each(|(slot, _)| slot.signal());
            }
        }
    }

    /// Signals all sessions of a database.
    pub(super) fn signal(&self, database: DatabaseId) {
        if let Some(route) = self.databases.lock().get(&database) {
            route.sessions.values().for_each(|(slot, _)| slot.signal());
        }
    }

    fn signal_all(&self) {
        self.databases.lock().values().flat_map(|r| r.sessions.values()).for_each(|(slot, _)| slot.signal());
    }

    /// The database and reason of each pinned session.
    pub fn pinned(&self) -> Vec<(DatabaseId, Box<str>)> {
        let databases = self.databases.lock();
        let slots = databases
            .iter()
            .flat_map(|(id, route)| route.sessions.values().map(move |(slot, _)| (*id, slot)));
        slots.filter_map(|(id, slot)| Some((id, slot.pinned()?))).collect()
    }

    /// See [`crate::ProxyResponse::Movable`].
    pub fn movable(&self, database: DatabaseId) -> (u32, Option<String>) {
        let (databases, mut count, mut pinned) = (self.databases.lock(), 0, None);
        let sessions = databases.get(&database).into_iter().flat_map(|route| route.sessions.values());
        for (slot, facts) in sessions.filter(|(slot, _)| slot.backend().is_some()) {
            if &*facts.role == super::tickets::SUPERUSER {
                pinned = Some("a superuser's rights".to_owned());
            } else if slot.needs_backend() {
                pinned = Some("an open transaction, or state such as a temporary table".to_owned());
            } else {
                count += 1;
            }
        }
        (count, pinned)
    }

    /// Returns how many match.
    fn for_each(&self, filter: &SessionFilter, mut visit: impl FnMut(&SessionHandle, &SessionFacts)) -> u64 {
        let databases = self.databases.lock();
        let all = databases.values().flat_map(|route| route.sessions.values());
        all.filter(|(_, facts)| filter.matches(facts)).inspect(|(slot, facts)| visit(slot, facts)).count()
            as u64
    }

    /// How many match, and the first of them.
    pub fn list(&self, filter: &SessionFilter) -> (u64, Vec<SessionFacts>) {
        let mut listed = Vec::new();
        let count = self.for_each(filter, |slot, facts| {
            if listed.len() < MAX_LISTED {
                let backend = slot.backend().map(|backend| (backend.node, backend.pid));
                let (is_waiting, is_busy) = (slot.is_waiting(), slot.activity().is_busy());
                listed.push(SessionFacts { is_waiting, is_busy, backend, ..facts.clone() });
            }
        });
        (count, listed)
    }

    pub fn counts(&self) -> BTreeMap<DatabaseId, SessionCounts> {
        let mut all = BTreeMap::<_, SessionCounts>::new();
        self.for_each(&SessionFilter::default(), |slot, facts| {
            let counts = all.entry(facts.database).or_default();
            counts.with_server +=
                u64::from(slot.backend().is_some() && &*facts.role != super::tickets::SUPERUSER);
            counts.longest_wait_ms = counts.longest_wait_ms.max(slot.waited_ms());
            *match (slot.is_waiting(), slot.activity().is_busy()) {
                (true, _) => &mut counts.waiting,
                (false, true) => &mut counts.active,
                (false, false) => &mut counts.idle,
            } += 1;
        });
        all
    }

    pub fn kill(&self, filter: &SessionFilter) -> u64 {
        self.for_each(filter, |slot, _| slot.kill())
    }

    pub fn sessions(&self) -> usize {
        self.databases.lock().values().map(|r| r.sessions.len()).sum()
    }

    /// Follows the map until `stop`, then signals all sessions.
    pub async fn run(&self, mut map: watch::Receiver<Arc<PartitionMap>>, stop: CancellationToken) {
        loop {
            let now = Arc::clone(&map.borrow_and_update());
            let run = begin_run();
            self.follow(&now);
            drop(run);
            tokio::select! {
                changed = map.changed() => if changed.is_err() { break },
                () = stop.cancelled() => break,
            }
        }
        stop.cancelled().await;
        self.signal_all();
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut databases = self.routes.databases.lock();
        if let Some(route) = databases.get_mut(&self.database) {
            route.sessions.remove(&self.number);
            if route.sessions.is_empty() {
                databases.remove(&self.database);
            }
        }
    }
}
