//! The sessions of this node by database, so that they can be woken when a primary moves.

use crate::route::{PrimaryLocation, locate_primary};
use crate::session_handle::SessionHandle;
use parking_lot::Mutex;
use quorate_model::{DatabaseId, OutcomeTracking, PartitionMap};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The sessions of each database, to be woken when its primary moves.
#[derive(Default)]
pub struct SessionRegistry {
    databases: Mutex<HashMap<DatabaseId, Route>>,
}

struct Route {
    place: PrimaryLocation,
    outcomes: Option<OutcomeTracking>,
    next: u64,
    sessions: HashMap<u64, Arc<SessionHandle>>,
}

/// Unregisters the session on drop.
pub struct Registration {
    routes: Arc<SessionRegistry>,
    database: DatabaseId,
    number: u64,
}

impl SessionRegistry {
    pub fn register(
        self: &Arc<Self>,
        database: DatabaseId,
        slot: &Arc<SessionHandle>,
        now: PrimaryLocation,
    ) -> Registration {
        let mut databases = self.databases.lock();
        let route = databases.entry(database).or_insert_with(|| Route {
            place: now,
            outcomes: None,
            next: 0,
            sessions: HashMap::new(),
        });
        let number = route.next;
        route.next += 1;
        route.sessions.insert(number, Arc::clone(slot));
        drop(databases);
        Registration { routes: Arc::clone(self), database, number }
    }

    /// Wakes the sessions of every database whose primary is elsewhere than before, or whose options have changed.
    fn follow(&self, map: &PartitionMap) {
        for (id, route) in self.databases.lock().iter_mut() {
            let now = (locate_primary(map, *id), map.databases.get(id).map(|d| d.options.outcomes));
            if now != (route.place, route.outcomes) {
                (route.place, route.outcomes) = now;
                route.sessions.values().for_each(|slot| slot.signal());
            }
        }
    }

    /// Signals all sessions of a database.
    pub(super) fn signal(&self, database: DatabaseId) {
        if let Some(route) = self.databases.lock().get(&database) {
            route.sessions.values().for_each(|slot| slot.signal());
        }
    }

    fn signal_all(&self) {
        self.databases.lock().values().flat_map(|r| r.sessions.values()).for_each(|slot| slot.signal());
    }

    /// The database and reason of each pinned session.
    pub fn pinned(&self) -> Vec<(DatabaseId, Box<str>)> {
        let databases = self.databases.lock();
        let slots =
            databases.iter().flat_map(|(id, route)| route.sessions.values().map(move |slot| (*id, slot)));
        slots.filter_map(|(id, slot)| Some((id, slot.pinned()?))).collect()
    }

    pub fn sessions(&self) -> usize {
        self.databases.lock().values().map(|r| r.sessions.len()).sum()
    }

    /// Follows the map until `stop`, then signals all sessions.
    pub async fn run(&self, mut map: watch::Receiver<Arc<PartitionMap>>, stop: CancellationToken) {
        loop {
            let now = Arc::clone(&map.borrow_and_update());
            self.follow(&now);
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
