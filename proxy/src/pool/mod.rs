//! Transaction pooling: a node's clients share the server connections of their database.
//!
//! Settings and prepared statements follow a client to its next server. A client with other state there
//! ([`SessionState::holds`](crate::protocol::session_state::SessionState::holds)) is *pinned* and keeps its
//! server.

pub mod idle_server;
pub mod scheduler;

use crate::protocol::params::Params;
use crate::protocol::settings::SessionSettings;
use crate::protocol::statement_cache::StatementCache;
use crate::route::{Primary, PrimaryLocation as Where, Target, locate_primary, locate_secondaries};
use crate::session_handle::SessionHandle;
use idle_server::IdleServer;
use parking_lot::Mutex;
use quorate_model::{DatabaseId, NodeId, PartitionMap, PoolMode, ServerId};
use scheduler::{Grant, PoolDecision, PoolRequest, PoolScheduler};
pub use scheduler::{PoolId, PoolRow};
use std::cell::Cell;
use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A server that was idle for so long is closed.
const IDLE_FOR: Duration = Duration::from_secs(600);
pub const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// Unused keys are pruned at this count.
const MAX_KEYS: usize = 1024;

thread_local! {
    static WORKER: Cell<usize> = const { Cell::new(0) };
}

/// Records the calling thread's worker number.
pub fn set_worker(number: usize) {
    WORKER.set(number);
}

/// Clients with equal keys share servers.
#[derive(Debug)]
pub struct PoolKey {
    user: String,
    parameters: Vec<(String, String)>,
    /// Role and database settings at login. A server started with other ones does not fit.
    defaults: String,
    /// Cached ParameterStatus values by startup settings, ignoring `application_name`.
    welcomes: Mutex<Vec<(SessionSettings, Params)>>,
}

/// Cached startup settings per key. A login with other settings needs a server.
const MAX_WELCOMES: usize = 64;

impl PoolKey {
    fn is_of(&self, user: &str, parameters: &[(String, String)], defaults: &str) -> bool {
        self.user == user && self.parameters == parameters && self.defaults == defaults
    }
}

impl PoolKey {
    /// The cached parameters for a client with these startup settings.
    pub fn welcome(&self, start: &SessionSettings) -> Option<Params> {
        let nameless = start.nameless();
        let welcomes = self.welcomes.lock();
        let (_, params) = welcomes.iter().find(|(known, _)| *known == nameless)?;
        let mut params = params.clone();
        drop(welcomes);
        // PostgreSQL replaces unprintable bytes the same way.
        let name = start.name().iter().map(|b| if (32..127).contains(b) { *b } else { b'?' });
        params.set(b"application_name", &name.collect::<Vec<_>>());
        Some(params)
    }

    /// Caches the parameters that a server reported for these startup settings.
    pub fn welcomes(&self, start: &SessionSettings, params: &Params) {
        let nameless = start.nameless();
        let mut welcomes = self.welcomes.lock();
        if welcomes.len() < MAX_WELCOMES && !welcomes.iter().any(|(known, _)| *known == nameless) {
            welcomes.push((nameless, params.clone()));
        }
    }
}

impl PartialEq for PoolKey {
    fn eq(&self, other: &PoolKey) -> bool {
        std::ptr::eq(self, other) || self.is_of(&other.user, &other.parameters, &other.defaults)
    }
}

/// An idle server and the worker whose runtime owns its socket.
type Server = (usize, Box<IdleServer>);

pub struct Pools {
    node: NodeId,
    places: Mutex<PoolScheduler<Arc<PoolKey>, Server, Arc<PoolWaiter>>>,
    keys: Mutex<HashMap<DatabaseId, Vec<Arc<PoolKey>>>>,
    pub statements: Arc<StatementCache>,
    began: Instant,
    /// Age at which an idle server is closed.
    lifetime: Duration,
    /// Time of each database's last reconnect request.
    replaced: Mutex<HashMap<DatabaseId, Instant>>,
    /// Notified when the pools stop being unused.
    pub(crate) first_use: Arc<Notify>,
}

/// The right to one server connection, released on drop.
pub struct ServerPermit {
    pools: Arc<Pools>,
    pool: PoolId,
    key: Arc<PoolKey>,
    since: Instant,
    server: Option<Server>,
    /// Already released.
    over: bool,
}

/// The result of requesting a permit.
pub enum PoolReply {
    Place(ServerPermit),
    Wait(PoolTicket),
    /// Too many clients of the tenant wait on this node.
    Full,
}

/// A position in the queue, given up on drop.
pub struct PoolTicket {
    pools: Arc<Pools>,
    pool: PoolId,
    ticket: u64,
    turn: Arc<PoolWaiter>,
}

/// Receives permits for one session. Reused for all its waits.
pub struct PoolWaiter {
    slot: Arc<SessionHandle>,
    wait: Mutex<Wait>,
}

enum Wait {
    Not,
    /// With this ticket.
    Waits(u64),
    Granted(ServerPermit),
}

impl PoolWaiter {
    pub fn new(slot: &Arc<SessionHandle>) -> Arc<PoolWaiter> {
        Arc::new(PoolWaiter { slot: Arc::clone(slot), wait: Mutex::new(Wait::Not) })
    }

    fn grant(&self, ticket: u64, place: ServerPermit) {
        let mut wait = self.wait.lock();
        if matches!(*wait, Wait::Waits(its) if its == ticket) {
            *wait = Wait::Granted(place);
            drop(wait);
            self.slot.wake();
        } else {
            // The session stopped waiting. Unlock first, because dropping the permit grants it to the next
            // waiter.
            drop(wait);
            drop(place);
        }
    }
}

impl Pools {
    /// `limit`: permits on this node. `max_waiting`: waiting clients per tenant.
    pub fn new(node: NodeId, limit: usize, max_waiting: usize, lifetime: Duration) -> Arc<Pools> {
        Arc::new(Pools {
            node,
            places: Mutex::new(PoolScheduler::new(limit, max_waiting)),
            keys: Mutex::default(),
            statements: Arc::default(),
            began: Instant::now(),
            lifetime,
            replaced: Mutex::default(),
            first_use: Arc::default(),
        })
    }

    /// Interns the key for this user, startup parameters and role and database settings.
    pub fn key(&self, target: &Target, parameters: &[(String, String)], defaults: &str) -> Arc<PoolKey> {
        let mut keys = self.keys.lock();
        if keys.values().map(Vec::len).sum::<usize>() >= MAX_KEYS {
            keys.retain(|_, keys| {
                keys.retain(|key| Arc::strong_count(key) > 1);
                !keys.is_empty()
            });
        }
        let keys = keys.entry(target.database).or_default();
        if let Some(known) = keys.iter().find(|k| k.is_of(&target.user, parameters, defaults)) {
            return Arc::clone(known);
        }
        let key = Arc::new(PoolKey {
            user: target.user.clone(),
            parameters: parameters.to_vec(),
            defaults: defaults.to_owned(),
            welcomes: Mutex::default(),
        });
        keys.push(Arc::clone(&key));
        key
    }

    /// Takes one of the database's `size` permits or joins the queue.
    pub fn acquire(
        self: &Arc<Self>,
        pool: PoolId,
        tenant: ServerId,
        size: u16,
        key: &Arc<PoolKey>,
        turn: &Arc<PoolWaiter>,
    ) -> PoolReply {
        let asker = PoolRequest {
            pool,
            tenant,
            size: usize::from(size),
            key,
            worker: WORKER.get(),
            now: self.began.elapsed(),
        };
        let mut places = self.places.lock();
        if places.is_unused() {
            self.first_use.notify_one();
        }
        let asked = places.acquire(asker, turn);
        if let PoolDecision::Wait(ticket) = asked {
            // Set under the scheduler's lock, before a grant can arrive.
            *turn.wait.lock() = Wait::Waits(ticket);
        }
        // The pool may have grown since earlier clients began to wait.
        let grants = if matches!(asked, PoolDecision::Wait(_)) { places.grants() } else { Vec::new() };
        drop(places);
        self.deliver(grants);
        match asked {
            PoolDecision::Granted { server, evicted } => {
                drop(evicted);
                PoolReply::Place(self.place(pool, key, server))
            }
            PoolDecision::Wait(ticket) => {
                let turn = Arc::clone(turn);
                PoolReply::Wait(PoolTicket { pools: Arc::clone(self), pool, ticket, turn })
            }
            PoolDecision::Full => PoolReply::Full,
        }
    }

    fn place(self: &Arc<Self>, pool: PoolId, key: &Arc<PoolKey>, server: Option<Server>) -> ServerPermit {
        let (pools, key, since) = (Arc::clone(self), Arc::clone(key), Instant::now());
        ServerPermit { pools, pool, key, since, server, over: false }
    }

    /// Prevents reuse of all current servers of the database.
    pub fn replace_servers(&self, database: DatabaseId) {
        self.replaced.lock().insert(database, Instant::now());
        let swept = self.places.lock().sweep(Duration::ZERO, |pool, _| pool.database == database);
        drop(swept);
    }

    /// Whether a server connected at `since` must be replaced.
    pub fn is_replaced(&self, database: DatabaseId, since: Instant) -> bool {
        self.replaced.lock().get(&database).is_some_and(|replaced| since <= *replaced)
    }

    fn is_old(&self, database: DatabaseId, server: &IdleServer) -> bool {
        server.since().elapsed() >= self.lifetime || self.is_replaced(database, server.since())
    }

    fn give_back(self: &Arc<Self>, place: &ServerPermit, server: Option<IdleServer>) {
        let now = self.began.elapsed();
        let mut places = self.places.lock();
        // Checked under the lock, so that a concurrent `replace_servers` cannot miss this server.
        let (server, old) = match server {
            Some(idle) if self.is_old(place.pool.database, &idle) => (None, Some(idle)),
            server => (server, None),
        };
        let server =
            server.map(|idle| (Arc::clone(&place.key), WORKER.get(), (WORKER.get(), Box::new(idle))));
        let closed = places.give_back(place.pool, place.since.elapsed(), server, now);
        let grants = places.grants();
        drop(places);
        drop((closed, old));
        self.deliver(grants);
    }

    fn deliver(self: &Arc<Self>, grants: Vec<Grant<Arc<PoolKey>, Server, Arc<PoolWaiter>>>) {
        for grant in grants {
            drop(grant.evicted);
            let place = self.place(grant.pool, &grant.key, grant.server);
            grant.waiter.grant(grant.ticket, place);
        }
    }

    /// Closes expired and obsolete idle servers.
    pub fn sweep(self: &Arc<Self>, map: &PartitionMap) {
        let before = self.began.elapsed().saturating_sub(IDLE_FOR);
        let primary = |database| match locate_primary(map, database) {
            Where::At { node, replica, epoch } => Some(Primary::new(node, replica, epoch)),
            _ => None,
        };
        // A database that left transaction mode has few pooled clients, and its sessions need the
        // connections.
        let shares = |database| {
            map.databases.get(&database).is_some_and(|d| d.options.pool_mode == PoolMode::Transaction)
        };
        let over = |PoolId { database, is_reading }, (_, idle): &Server| {
            let secondaries = if is_reading { locate_secondaries(map, database) } else { Vec::new() };
            !shares(database)
                || idle.is_obsolete(self.node, secondaries.into_iter().chain(primary(database)))
                || self.is_old(database, idle)
        };
        let mut places = self.places.lock();
        let swept = places.sweep(before, over);
        places.resize(|pool| map.databases.get(&pool.database).map(|d| usize::from(d.options.pool_size)));
        let grants = places.grants();
        drop(places);
        drop(swept);
        self.deliver(grants);
        self.replaced.lock().retain(|database, _| map.databases.contains_key(database));
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.places.lock().is_unused()
    }

    /// In both pools of the database.
    pub(crate) fn idle_at_primary(&self, database: DatabaseId) -> usize {
        let places = self.places.lock();
        let all =
            [false, true].into_iter().flat_map(|is_reading| places.idle(PoolId { database, is_reading }));
        all.filter(|(_, idle)| !idle.state.is_on_secondary).count()
    }

    pub fn rows(&self) -> Vec<PoolRow> {
        self.places.lock().rows(self.began.elapsed())
    }
}

impl ServerPermit {
    /// The idle server that came with the permit.
    pub fn server(&self) -> Option<&IdleServer> {
        self.server.as_ref().map(|(_, idle)| &**idle)
    }

    /// Also returns whether this worker owns its socket.
    pub fn take_server(&mut self) -> Option<(IdleServer, bool)> {
        self.server.take().map(|(worker, idle)| (*idle, worker == WORKER.get()))
    }

    /// Returns the permit with a reusable server.
    pub fn release(mut self, server: IdleServer) {
        self.over = true;
        Arc::clone(&self.pools).give_back(&self, Some(server));
    }
}

impl Drop for ServerPermit {
    fn drop(&mut self) {
        if !self.over {
            self.over = true;
            self.server = None;
            Arc::clone(&self.pools).give_back(self, None);
        }
    }
}

impl PoolTicket {
    pub fn poll_granted(&mut self, cx: &Context<'_>) -> Poll<ServerPermit> {
        self.turn.slot.register(cx.waker());
        let mut wait = self.turn.wait.lock();
        match std::mem::replace(&mut *wait, Wait::Not) {
            Wait::Granted(place) => Poll::Ready(place),
            other => {
                *wait = other;
                Poll::Pending
            }
        }
    }

    pub async fn granted(&mut self) -> ServerPermit {
        poll_fn(|cx| self.poll_granted(cx)).await
    }
}

impl Drop for PoolTicket {
    fn drop(&mut self) {
        let wait = std::mem::replace(&mut *self.turn.wait.lock(), Wait::Not);
        if matches!(wait, Wait::Waits(_)) {
            self.pools.places.lock().give_up(self.pool, self.ticket);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn growing_the_pool_serves_waiters() {
        let (database, server) = (DatabaseId(1), ServerId(1));
        let target =
            Target { database, server, user: "u".to_owned(), name: "d".to_owned(), mock_secret: Vec::new() };
        let pools = Pools::new(NodeId(1), 8, 8, Duration::MAX);
        let key = pools.key(&target, &[], "");
        let ask = |size| {
            pools.acquire(
                PoolId { database, is_reading: false },
                server,
                size,
                &key,
                &PoolWaiter::new(&Arc::default()),
            )
        };
        let PoolReply::Place(_only) = ask(1) else { panic!("there was one") };
        let PoolReply::Wait(mut first) = ask(1) else { panic!("there was another one") };
        let PoolReply::Wait(mut second) = ask(3) else { panic!("others have waited for longer") };
        let granted = |who: &mut PoolTicket| who.poll_granted(&Context::from_waker(std::task::Waker::noop()));
        let (first, second) = (granted(&mut first), granted(&mut second));
        assert!(first.is_ready() && second.is_ready());
    }

    #[test]
    fn a_place_that_comes_too_late_is_not_taken_for_the_next_one() {
        let (database, server) = (DatabaseId(1), ServerId(1));
        let target =
            Target { database, server, user: "u".to_owned(), name: "d".to_owned(), mock_secret: Vec::new() };
        let pools = Pools::new(NodeId(1), 1, 8, Duration::MAX);
        let key = pools.key(&target, &[], "");
        let turn = PoolWaiter::new(&Arc::default());
        let ask = || pools.acquire(PoolId { database, is_reading: false }, server, 1, &key, &turn);
        let PoolReply::Place(only) = ask() else { panic!("there was one") };
        let PoolReply::Wait(first) = ask() else { panic!("there was another one") };
        let late = first.ticket;
        drop(first);
        let PoolReply::Wait(mut second) = ask() else { panic!("there was another one") };
        let waiting = || pools.places.lock().rows(Duration::ZERO)[0].waiting;
        assert_eq!(waiting(), 1);
        // The stale grant is released and goes to the next waiter.
        turn.grant(late, only);
        let granted = second.poll_granted(&Context::from_waker(std::task::Waker::noop()));
        assert!(granted.is_ready());
        assert_eq!(waiting(), 0);
    }
}
