//! The daemon's implementation of [`AdminContext`].

use crate::admin::AdminError;
use crate::admin::context::{AdminContext, PoolView, RingRow};
use futures::future::BoxFuture;
use quorate_model::{Command, CommandResult, DatabaseId, DiskReport, NodeId, PartitionMap, ReplicaReport};
use quorate_partition_map::{MapError, MapHandle};
use quorate_proxy::PoolRow;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::coordinator::failpoint;
use quorate_reconfig_agent::decide::rollout::CapacityReports;
use quorate_reconfig_agent::protocol::{
    AgentRequest, ask_capacities, ask_disks, ask_reports, collect_reports,
};
use quorate_ring::Ring;
use quorate_transport::{Peers, Service, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;

/// SHOW omits reports that take longer.
const REPORTS_DEADLINE: Duration = Duration::from_millis(500);
const SUSPECT_DEADLINE: Duration = Duration::from_secs(2);

pub struct AdminService {
    pub node: NodeId,
    pub map: MapHandle,
    pub agent: Agent,
    pub ring: Ring,
    pub peers: Arc<Peers>,
    pub pools: PoolReporter,
    pub reconnect: Reconnecter,
}

/// Replaces a database's server connections on all nodes, and returns the nodes that did not answer.
pub type Reconnecter = Box<dyn Fn(DatabaseId) -> BoxFuture<'static, Vec<NodeId>> + Send + Sync>;

/// Returns the local proxy's pools, and the reason for each pinned session.
pub type PoolReporter = Box<dyn Fn() -> (Vec<PoolRow>, Vec<(DatabaseId, Box<str>)>) + Send + Sync>;

#[async_trait::async_trait]
impl AdminContext for AdminService {
    fn node(&self) -> NodeId {
        self.node
    }

    fn map(&self) -> Arc<PartitionMap> {
        self.map.watch().borrow().clone()
    }

    fn map_watch(&self) -> watch::Receiver<Arc<PartitionMap>> {
        self.map.watch()
    }

    async fn propose(&self, command: Command) -> Result<CommandResult, MapError> {
        self.map.propose(command).await
    }

    async fn read_barrier(&self) -> Result<(), MapError> {
        self.map.read_barrier().await
    }

    async fn reports(&self) -> Vec<ReplicaReport> {
        collect_reports(self.peers.as_ref(), REPORTS_DEADLINE).await
    }

    fn own_reports(&self) -> Vec<ReplicaReport> {
        self.agent.reports()
    }

    async fn disks(&self) -> BTreeMap<NodeId, Vec<DiskReport>> {
        ask_disks(self.peers.as_ref(), &self.map(), REPORTS_DEADLINE).await
    }

    async fn capacities(&self) -> CapacityReports {
        ask_capacities(self.peers.as_ref(), &self.map(), REPORTS_DEADLINE).await
    }

    async fn reachable_nodes(&self) -> usize {
        ask_reports(self.peers.as_ref(), REPORTS_DEADLINE).await.len()
    }

    fn ring(&self) -> Vec<RingRow> {
        self.ring
            .view()
            .into_iter()
            .map(|m| RingRow {
                position: m.position,
                node: m.node,
                predecessor: m.predecessor,
                successor: m.successor,
                state: m.state.to_owned(),
                last_heartbeat_ms: m.last_heartbeat_ms,
                reported_by: m.reported_by,
            })
            .collect()
    }

    fn pools(&self) -> Vec<PoolView> {
        let (rows, pinned) = (self.pools)();
        let view = |row: PoolRow| PoolView {
            database: row.database,
            size: row.size,
            used: row.used,
            idle: row.idle,
            waiting: row.waiting,
            longest_ms: u64::try_from(row.longest.as_millis()).unwrap_or(u64::MAX),
            pinned: pinned
                .iter()
                .filter(|(id, _)| *id == row.database)
                .map(|(_, why)| why.to_string())
                .collect(),
        };
        rows.into_iter().map(view).collect()
    }

    async fn reconnect(&self, database: DatabaseId) -> Vec<NodeId> {
        (self.reconnect)(database).await
    }

    fn usable_nodes(&self) -> BTreeSet<NodeId> {
        let map = self.map();
        map.nodes.keys().copied().filter(|n| !self.ring.is_suspect(*n)).collect()
    }

    fn raft_role(&self, node: NodeId) -> String {
        self.map.role_of(node).to_owned()
    }

    async fn suspect(&self, node: NodeId) -> Result<(), AdminError> {
        let leader = self.map.leadership().borrow().leader.ok_or(MapError::NoLeader)?;
        let body = encode(&AgentRequest::Doubt(node));
        self.peers
            .call(leader, Service::Agent, body, SUSPECT_DEADLINE)
            .await
            .map(|_| ())
            .map_err(|e| AdminError::new("57P03", format!("the coordinator could not be reached: {e}")))
    }

    fn failpoint(&self, name: &str, action: &str) -> Result<(), String> {
        failpoint::arm(name, action)
    }

    fn failpoints_passed(&self) -> Vec<String> {
        failpoint::passed()
    }

    fn scram_verifier(&self, password: &str) -> String {
        quorate_proxy::scram::verifier(password)
    }

    fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
    }
}
