//! Lightweight clients. Their statements are values instead of bytes, but take the proxy's path: entry node,
//! map, the real gate of the primary's node, the instance, and the gate again.

use crate::conditions::{Conditions, PlantedBug};
use crate::net::SimPeers;
use crate::oracle::{Floor, Oracle, ReleasedResult};
use crate::pg::registry::Registry;
use crate::pg::server::{NoResult, SimRole, SimServer};
use crate::wal::KEYS;
use parking_lot::Mutex;
use quorate_model::{DatabaseId, Epoch, GateReport, NodeId, PartitionMap, Reads, ReplicaId};
use quorate_proxy::{Gates, SessionHandle, SessionPermit};
use quorate_transport::{CallError, Handler, PeerNetwork, RpcError, Service, decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The simulation has no other use for the admin service.
pub const SERVICE: Service = Service::Admin;
/// How long the entry node holds a statement.
const HOLD: Duration = Duration::from_secs(6);
const GATE_WAIT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(10);
const CALL_DEADLINE: Duration = Duration::from_secs(12);
/// A slower commit does not count for liveness.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum SimStatement {
    Write { key: usize, serial: u64 },
    Read { key: usize },
}

impl SimStatement {
    fn is_read(self) -> bool {
        matches!(self, SimStatement::Read { .. })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SimRequest {
    database: DatabaseId,
    statement: SimStatement,
    /// Set when an entry node forwards the request to the primary's gate: the term in the entry node's map.
    to_gate: Option<Epoch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SimReply {
    Done,
    Unknown,
    /// The statement was not executed.
    Refused,
}

/// Serves the clients' requests on a node.
pub struct SimClientHandler {
    pub node: NodeId,
    pub map: watch::Receiver<Arc<PartitionMap>>,
    pub peers: Arc<SimPeers>,
    pub gates: Arc<Gates>,
    pub registry: Arc<Registry>,
    pub oracle: Arc<Oracle>,
    pub conditions: Arc<Conditions>,
}

#[async_trait::async_trait]
impl Handler for SimClientHandler {
    async fn call(&self, _from: NodeId, body: bytes::Bytes) -> Result<bytes::Bytes, RpcError> {
        let ask = decode::<SimRequest>(&body)?;
        let outcome = match ask.to_gate {
            Some(epoch) => self.at_gate(&ask, epoch).await,
            None => self.enter(ask).await,
        };
        Ok(encode(&outcome))
    }
}

impl SimClientHandler {
    /// Routes to the primary, and retries while the statement is refused.
    async fn enter(&self, ask: SimRequest) -> SimReply {
        let until = Instant::now() + HOLD;
        while Instant::now() < until {
            let primary = {
                let map = self.map.borrow();
                let record = map.databases.get(&ask.database);
                record.and_then(|r| Some((r.primary_node()?, r.epoch.term())))
            };
            let outcome = match primary {
                Some((node, epoch)) if node == self.node => self.at_gate(&ask, epoch).await,
                Some((node, epoch)) => {
                    self.forward_to_gate(node, SimRequest { to_gate: Some(epoch), ..ask.clone() }).await
                }
                None => {
                    if quorate_proxy::route::is_asleep(&self.map.borrow(), ask.database) {
                        self.gates.request_wake(ask.database);
                    }
                    SimReply::Refused
                }
            };
            if outcome != SimReply::Refused {
                return outcome;
            }
            sleep(PAUSE).await;
        }
        SimReply::Refused
    }

    async fn forward_to_gate(&self, node: NodeId, ask: SimRequest) -> SimReply {
        let is_read = ask.statement.is_read();
        match self.peers.call(node, SERVICE, encode(&ask), CALL_DEADLINE).await {
            Ok(body) => decode(&body).unwrap_or(SimReply::Unknown),
            Err(CallError::Refused(_) | CallError::TooLarge(_)) => SimReply::Refused,
            // A lost read is safe to retry.
            Err(_) if is_read => SimReply::Refused,
            Err(_) => SimReply::Unknown,
        }
    }

    async fn at_gate(&self, ask: &SimRequest, epoch: Epoch) -> SimReply {
        if let Some(outcome) = self.read_past_gate(ask) {
            return outcome;
        }
        let Some(gate) = self.gates.find(ask.database) else { return SimReply::Refused };
        let slot = Arc::new(SessionHandle::default());
        let entered = gate.enter(&slot, epoch, Instant::now() + GATE_WAIT).await;
        let Ok((mut pass, socket)) = entered else { return SimReply::Refused };
        let GateReport::Open(term) = gate.report() else { return SimReply::Refused };
        let Some(server) = self.registry.server(&socket).filter(|_| pass.may_enter()) else {
            return SimReply::Refused;
        };
        let replica = server.replica;
        let egress = |key, by, floor: Floor| ReleasedResult {
            database: ask.database,
            replica,
            term: self.term_of(&gate, replica, term),
            key,
            by,
            began_in: floor.newest,
        };
        match ask.statement {
            SimStatement::Write { key, serial } => {
                let floor = self.oracle.floor(ask.database, key);
                let placed = match server.commit(key, serial).await {
                    Ok(placed) => placed,
                    Err(NoResult::Lost | NoResult::Stopped) => return SimReply::Unknown,
                    Err(NoResult::Refused) => return SimReply::Refused,
                };
                let Some(by) = self.leave(&mut pass).await else { return SimReply::Unknown };
                self.oracle.acknowledged(egress(key, by, floor), placed);
                SimReply::Done
            }
            SimStatement::Read { key } => {
                let floor = self.oracle.floor(ask.database, key);
                let Ok(value) = server.read(key) else { return SimReply::Refused };
                let Some(by) = self.leave(&mut pass).await else { return SimReply::Refused };
                self.oracle.returned(egress(key, by, floor), floor, value);
                SimReply::Done
            }
        }
    }

    /// The planted fault [`PlantedBug::OpenWhileStopping`]: reads from a stopping instance.
    fn read_past_gate(&self, ask: &SimRequest) -> Option<SimReply> {
        let SimStatement::Read { key } = ask.statement else { return None };
        let is_it = |server: &Arc<SimServer>| {
            server.database == ask.database
                && server.stopping.is_cancelled()
                && server.role() == SimRole::Primary
        };
        self.conditions.plant.filter(|plant| *plant == PlantedBug::OpenWhileStopping)?;
        let servers = self.registry.instances().into_iter().filter_map(|instance| instance.any_server());
        let server = servers.into_iter().find(is_it)?;
        let floor = self.oracle.floor(ask.database, key);
        let (replica, term) = (server.replica, self.oracle.opened_by(server.replica));
        let by = Reads::Lease;
        let egress =
            ReleasedResult { database: ask.database, replica, term, key, by, began_in: floor.newest };
        self.oracle.returned(egress, floor, server.read(key).ok()?);
        Some(SimReply::Done)
    }

    /// The term in which the gate is, or last was, open. A held session may have begun in an earlier one.
    fn term_of(&self, gate: &quorate_proxy::Gate, replica: ReplicaId, entered: Epoch) -> Epoch {
        match gate.report() {
            GateReport::Open(epoch) => epoch,
            GateReport::Closed | GateReport::Held => entered.max(self.oracle.opened_by(replica)),
        }
    }

    /// Waits until a lease or a confirmation releases the result. Returns `None` if the session ends first.
    async fn leave(&self, pass: &mut SessionPermit) -> Option<Reads> {
        // The session's only result.
        const RECEIVED: u64 = 1;
        loop {
            let by = pass.gate().reads();
            let leaves = match self.conditions.plant {
                Some(PlantedBug::NoLease) => pass.may_enter(),
                _ => pass.releasable_until(RECEIVED) >= RECEIVED,
            };
            if leaves {
                return Some(by);
            }
            if matches!(pass.gate_view(), quorate_proxy::GateView::Ended { .. }) {
                return None;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// One client of one database.
pub struct SimClient {
    pub peers: Arc<SimPeers>,
    pub conditions: Arc<Conditions>,
    pub oracle: Arc<Oracle>,
    pub database: DatabaseId,
    pub nodes: Vec<NodeId>,
    pub writes_permille: u64,
    pub working: watch::Receiver<bool>,
}

impl SimClient {
    pub async fn run(self) {
        let mut dice = self.conditions.dice();
        loop {
            sleep(dice.millis(5, 60)).await;
            if !*self.working.borrow() || *self.conditions.lull.borrow() {
                continue;
            }
            let key = dice.below(KEYS as u64) as usize;
            let statement = if dice.chance(self.writes_permille) {
                SimStatement::Write { key, serial: self.conditions.serial() }
            } else {
                SimStatement::Read { key }
            };
            let Some(&entry) = dice.pick(&self.nodes) else { return };
            let ask = SimRequest { database: self.database, statement, to_gate: None };
            let outcome = self.peers.call(entry, SERVICE, encode(&ask), CALL_DEADLINE).await;
            let outcome =
                outcome.ok().and_then(|body| decode::<SimReply>(&body).ok()).unwrap_or(SimReply::Unknown);
            let SimStatement::Write { serial, .. } = statement else { continue };
            let mistakes = self.conditions.plant == Some(PlantedBug::MistakenRefusal);
            match outcome {
                SimReply::Done => {}
                SimReply::Unknown if !mistakes => self.oracle.unknown(),
                SimReply::Unknown | SimReply::Refused => self.oracle.refused(self.database, serial),
            }
        }
    }
}

/// Whether the latest commit to each database through each entry node succeeded.
pub type CommitOutcomes = Arc<Mutex<BTreeMap<(DatabaseId, NodeId), bool>>>;

/// Commits through one entry node for as long as liveness is judged.
pub async fn probe_commits(
    peers: Arc<SimPeers>,
    conditions: Arc<Conditions>,
    database: DatabaseId,
    entry: NodeId,
    outcomes: CommitOutcomes,
) {
    while *conditions.judges_liveness.borrow() {
        let statement = SimStatement::Write { key: entry.0 as usize % KEYS, serial: conditions.serial() };
        let ask = SimRequest { database, statement, to_gate: None };
        let answer = peers.call(entry, SERVICE, encode(&ask), PROBE_DEADLINE).await;
        let reply = answer.ok().and_then(|body| decode::<SimReply>(&body).ok());
        outcomes.lock().insert((database, entry), reply == Some(SimReply::Done));
        sleep(PROBE_PAUSE).await;
    }
}
