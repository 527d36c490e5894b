//! What the sessions of one node share.

use super::fit_secondaries::FitSecondaries;
use super::registry::SessionRegistry;
use super::tickets::{SUPERUSER, Tickets};
use crate::cancel::CancelRegistry;
use crate::config::{CALL_DEADLINE, HOLD_PARTS, MAX_LOGINS, ProxyConfig};
use crate::door::Door;
use crate::gate::Gates;
use crate::neighbours::ProxyPeers;
use crate::pipe::buffer::BUFFER_BYTES;
use crate::pool::Pools;
use crate::route::{Primary, PrimaryLocation, Target, locate_primary};
use crate::rpc::{ProxyRequest, ProxyResponse, ReplaceConnections, read_gate_reply};
use crate::server_agent::ServerAgent;
use crate::session_audit::SessionAudit;
use crate::session_facts::{SessionFacts, SessionGrant};
use crate::session_handle::SessionHandle;
use crate::traffic::TrafficBook;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_audit::AuditTrail;
use quorate_model::{DatabaseId, NodeId, NodeVerdicts, OutcomeTracking, PartitionMap, ServerId};
use quorate_throttle::{LoginRateLimiter, Permit, Scope, SessionLimitReached, SessionLimiter};
use quorate_transport::places::{Party, Place, Places};
use quorate_transport::{Protocol, Request, TypedCalls};
use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

pub(super) const NODE_UNREACHABLE: &str = "the primary's node cannot be reached";

type VerdictSource = Box<dyn Fn() -> Arc<NodeVerdicts> + Send + Sync>;
type MapBarrier = Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>;

pub struct ProxyContext {
    pub config: ProxyConfig,
    pub map: watch::Receiver<Arc<PartitionMap>>,
    pub peers: Arc<dyn ProxyPeers>,
    pub gates: Arc<Gates>,
    pub admission: Arc<SessionLimiter>,
    /// One for each session of this node.
    places: Arc<Places>,
    pub cancels: Arc<CancelRegistry>,
    pub sessions: Arc<SessionRegistry>,
    pub stop: CancellationToken,
    pub logins: LoginRateLimiter,
    pub pools: Arc<Pools>,
    pub door: Door,
    pub tickets: Tickets,
    pub traffic: TrafficBook,
    /// Without one, statements about the logical server go to PostgreSQL as they are.
    pub server_agent: OnceLock<Arc<dyn ServerAgent>>,
    pub audit_trail: OnceLock<AuditTrail>,
    pub(crate) verdicts: OnceLock<VerdictSource>,
    pub(crate) map_barrier: OnceLock<MapBarrier>,
    /// Where the socket for the jobs of pg_cron belongs, once the node has said so.
    pub(crate) cron_directory: watch::Sender<Option<PathBuf>>,
    /// The databases whose clients get no server at this node. `None` stands for all.
    pub paused: Mutex<BTreeSet<Option<DatabaseId>>>,
    /// The turns of each database's logins at its primary.
    pub(super) lookups: Mutex<HashMap<DatabaseId, Weak<Semaphore>>>,
    pub(super) secondaries: Mutex<FitSecondaries>,
    secondaries_chosen: AtomicUsize,
    /// For background tasks that a session starts.
    pub(super) this: Weak<ProxyContext>,
    holds: Mutex<WaitQueue>,
}

/// Counts a session against the limits of its server and its node until it is dropped.
pub struct SessionPlace {
    _of_server: Permit,
    pub of_node: Place,
}

/// Clients that wait for their databases.
#[derive(Debug, Default)]
struct WaitQueue {
    all: usize,
    of_server: HashMap<ServerId, usize>,
}

/// Which limit was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitQueueFull {
    Node,
    Server,
}

impl WaitQueue {
    /// Each tenant gets only a share of `limit`, so that its outage cannot lock out other tenants.
    fn take(&mut self, server: ServerId, limit: usize) -> Result<(), WaitQueueFull> {
        let of_server = self.of_server.get(&server).copied().unwrap_or(0);
        if self.all >= limit {
            return Err(WaitQueueFull::Node);
        }
        if of_server >= (limit / HOLD_PARTS).max(1) {
            return Err(WaitQueueFull::Server);
        }
        self.all += 1;
        self.of_server.insert(server, of_server + 1);
        Ok(())
    }

    fn leave(&mut self, server: ServerId) {
        self.all = self.all.saturating_sub(1);
        if let Some(count) = self.of_server.get_mut(&server) {
            *count -= 1;
            if *count == 0 {
                self.of_server.remove(&server);
            }
        }
    }
}

/// One client's place among those that wait.
pub struct WaitPermit<'a> {
    holds: &'a Mutex<WaitQueue>,
    server: ServerId,
}

impl Drop for WaitPermit<'_> {
    fn drop(&mut self) {
        self.holds.lock().leave(self.server);
    }
}

impl ProxyContext {
    pub fn new(
        config: ProxyConfig,
        map: watch::Receiver<Arc<PartitionMap>>,
        peers: Arc<dyn ProxyPeers>,
        gates: Arc<Gates>,
        admission: Arc<SessionLimiter>,
        cancels: Arc<CancelRegistry>,
        stop: CancellationToken,
    ) -> Arc<ProxyContext> {
        let (sessions, holds) = (Arc::default(), Mutex::default());
        let logins = LoginRateLimiter::new(config.logins_per_second);
        let max_waiting = config.max_held_bytes / BUFFER_BYTES / HOLD_PARTS;
        let pools = Pools::new(config.node, config.max_pooled, max_waiting, config.server_lifetime);
        Arc::new_cyclic(|this| ProxyContext {
            this: this.clone(),
            secondaries: Mutex::default(),
            secondaries_chosen: AtomicUsize::new(0),
            door: Door::new("client", config.door.clone(), MAX_LOGINS * config.workers.max(1)),
            tickets: Tickets::default(),
            traffic: TrafficBook::default(),
            places: Places::for_sessions(admission.node_limit() as usize),
            server_agent: OnceLock::new(),
            cron_directory: watch::Sender::new(None),
            audit_trail: OnceLock::new(),
            verdicts: OnceLock::new(),
            map_barrier: OnceLock::new(),
            paused: Mutex::default(),
            lookups: Mutex::default(),
            config,
            map,
            peers,
            gates,
            admission,
            cancels,
            sessions,
            stop,
            logins,
            pools,
            holds,
        })
    }

    /// Counts up, so that secondaries get sessions in turn.
    pub(super) fn next_secondary(&self) -> usize {
        self.secondaries_chosen.fetch_add(1, Ordering::Relaxed)
    }

    /// On a full node, the server with the most sessions loses one.
    pub fn admit(
        &self,
        server: ServerId,
        slot: Arc<SessionHandle>,
    ) -> Result<SessionPlace, SessionLimitReached> {
        let _of_server = self.admission.admit_to_server(server)?;
        let place = self.places.take_for(Party::Server(server), Some(slot), tokio::time::Instant::now());
        let full = SessionLimitReached { scope: Scope::Node, limit: self.admission.node_limit() };
        Ok(SessionPlace { _of_server, of_node: place.ok_or(full)? })
    }

    /// Asks the gate of a primary, on this node or another one. The error says why there is no answer.
    pub async fn ask<R: Request<Protocol = ProxyRequest>>(
        &self,
        node: NodeId,
        question: R,
    ) -> Result<R::Reply, String> {
        read_gate_reply::<R>(self.forward(node, question.into_message()).await?)
    }

    /// [`ProxyContext::ask`] with the messages in their wire form.
    pub async fn forward(&self, node: NodeId, question: ProxyRequest) -> Result<ProxyResponse, String> {
        if node == self.config.node {
            return Ok(self.answer(node, question.into_incoming()).await.into_response());
        }
        if node == NodeId::OTHER_REGION {
            return self.other_region()?.ask(question).await;
        }
        let answer = self.peers.forward(node, question, CALL_DEADLINE).await;
        answer.map_err(|_| NODE_UNREACHABLE.to_owned())
    }

    /// Records the start of a session that has logged in by this grant.
    pub async fn audit_session(
        &self,
        grant: &SessionGrant,
        facts: &SessionFacts,
    ) -> Option<Box<SessionAudit>> {
        let trail = self.audit_trail.get()?.clone();
        let map = self.map.borrow().clone();
        let name = map.databases.get(&facts.database).map(|database| map.full_name(database));
        Some(Box::new(SessionAudit::begin(trail, grant, facts, name.unwrap_or_default()).await))
    }

    pub fn other_region(&self) -> Result<&Arc<dyn crate::neighbours::OtherRegion>, String> {
        self.cancels.other_region().get().ok_or_else(|| "this node is starting".to_owned())
    }

    /// Makes every node replace the database's server connections: idle ones now, others after their
    /// transaction. Returns the nodes that did not confirm.
    pub async fn reconnect(&self, database: DatabaseId) -> Vec<NodeId> {
        self.reconnect_here(database);
        let mut others = self.peers.nodes();
        others.retain(|node| *node != self.config.node);
        let replies = self.peers.ask_all(others, ReplaceConnections { database }, CALL_DEADLINE).await;
        replies.into_iter().filter_map(|(node, reply)| reply.is_err().then_some(node)).collect()
    }

    /// The same on this node.
    pub fn reconnect_here(&self, database: DatabaseId) {
        self.pools.replace_servers(database);
        self.sessions.signal(database);
    }

    /// A superuser's session is for emergencies, and would end with its backend.
    pub fn is_paused(&self, target: &Target) -> bool {
        let paused = self.paused.lock();
        (paused.contains(&None) || paused.contains(&Some(target.database))) && target.user != SUPERUSER
    }

    /// Whether commits with a lost reply are resolved.
    pub fn tracks_outcomes(&self, database: DatabaseId) -> bool {
        self.map
            .borrow()
            .databases
            .get(&database)
            .is_some_and(|d| d.options.outcomes == OutcomeTracking::Tracked)
    }

    /// The primary of a database, if there is one now.
    pub fn primary(&self, database: DatabaseId) -> Option<Primary> {
        match locate_primary(&self.map.borrow(), database) {
            PrimaryLocation::At { node, replica, epoch } => Some(Primary::new(node, replica, epoch)),
            PrimaryLocation::Nowhere(_) | PrimaryLocation::Gone => None,
        }
    }

    /// Returns when the database sleeps, or when it does not.
    pub async fn until_asleep(&self, database: DatabaseId, is_asleep: bool) {
        if self.map.clone().wait_for(|map| crate::route::is_asleep(map, database) == is_asleep).await.is_err()
        {
            std::future::pending::<()>().await;
        }
    }

    /// Reserves memory for one more waiting client of this tenant.
    pub fn hold(&self, server: ServerId) -> Result<WaitPermit<'_>, WaitQueueFull> {
        self.holds.lock().take(server, self.config.max_held_bytes / BUFFER_BYTES)?;
        Ok(WaitPermit { holds: &self.holds, server })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_of_one_tenant_leave_room_for_those_of_others() {
        let mut holds = WaitQueue::default();
        let (one, other) = (ServerId(1), ServerId(2));
        let limit = 2 * HOLD_PARTS;
        assert_eq!([holds.take(one, limit), holds.take(one, limit)], [Ok(()); 2]);
        assert_eq!(holds.take(one, limit), Err(WaitQueueFull::Server));
        assert_eq!(holds.take(other, limit), Ok(()));
        holds.leave(one);
        assert_eq!(holds.take(one, limit), Ok(()));
        for server in 3.. {
            if holds.all == limit {
                break;
            }
            assert_eq!(holds.take(ServerId(server), limit), Ok(()));
        }
        assert_eq!(holds.take(other, limit), Err(WaitQueueFull::Node));
        for _ in 0..2 {
            holds.leave(one);
        }
        assert!(!holds.of_server.contains_key(&one));
    }
}
