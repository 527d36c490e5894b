//! The messages that agents and the coordinator exchange over `Service::Agent`.

use crate::decide::rollout::{CapacityReport, CapacityReports};
use crate::decide::{Order, OrderError, OrderReply};
use quorate_model::{
    Capacity, CapacityGoal, DiskReport, Epoch, NodeId, PartitionMap, ReplicaId, ReplicaReport,
};
use quorate_transport::{PeerNetwork, Service, decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AgentRequest {
    /// Checks that the node's runtime responds.
    Ping,
    /// From the coordinator to a replica's node.
    Order(Order),
    /// Asks for the reports of the node's replicas.
    Reports,
    /// From every node to the coordinator, regularly: the reports of all its replicas.
    Push(Vec<ReplicaReport>),
    /// From a primary to a voter: asks it to confirm that it has promised no newer term.
    Confirm { voter: ReplicaId, epoch: Epoch },
    /// From any node to the coordinator: an operator suspects this node.
    Doubt(NodeId),
    /// Asks for the state of the node's disks. Since 0.2.
    Disks,
    /// Asks for the settings that the node's replicas run with. Since 0.3.
    Capacities,
    /// From the coordinator: one step of a change of settings. Since 0.3.
    ApplyCapacity(CapacityOrder),
    /// Between two pushes: the reports that are news. Since 0.6.
    PushNews(Vec<ReplicaReport>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AgentResponse {
    Done,
    OrderResult(Result<OrderReply, OrderError>),
    Reports(Vec<ReplicaReport>),
    Confirmed(bool),
    Disks(Vec<DiskReport>),
    Capacities(Vec<CapacityReport>),
    CapacityApplied(Result<(), String>),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CapacityOrder {
    pub replica: ReplicaId,
    /// Of the database's record. The order is refused if that or the goal has changed.
    pub version: u64,
    pub goal: CapacityGoal,
    pub action: CapacityAction,
    pub values: Capacity,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum CapacityAction {
    /// Find out whether PostgreSQL starts with the values.
    Check,
    /// Restart this standby with the values.
    Restart,
    /// The primary comes back with the values; the standby that is promoted goes down to the goal.
    ExpectSwitchover,
}

/// Sends `request` to all `nodes` at once, and returns the responses that arrive in time.
async fn broadcast(
    peers: &dyn PeerNetwork,
    nodes: Vec<NodeId>,
    request: AgentRequest,
    deadline: Duration,
) -> impl Iterator<Item = (NodeId, AgentResponse)> {
    let body = &encode(&request);
    let calls = nodes.into_iter().map(|node| async move {
        let answer = peers.call(node, Service::Agent, body.clone(), deadline).await.ok()?;
        Some((node, decode(&answer).ok()?))
    });
    futures::future::join_all(calls).await.into_iter().flatten()
}

/// The replica reports of each node that answers in time, including this one.
pub async fn ask_reports(
    peers: &dyn PeerNetwork,
    deadline: Duration,
) -> BTreeMap<NodeId, Vec<ReplicaReport>> {
    let responses = broadcast(peers, peers.nodes(), AgentRequest::Reports, deadline).await;
    responses
        .filter_map(|(node, response)| match response {
            AgentResponse::Reports(reports) => Some((node, reports)),
            _ => None,
        })
        .collect()
}

/// [`ask_reports`] as one list, sorted by database and replica.
pub async fn collect_reports(peers: &dyn PeerNetwork, deadline: Duration) -> Vec<ReplicaReport> {
    let mut all: Vec<ReplicaReport> = ask_reports(peers, deadline).await.into_values().flatten().collect();
    all.sort_by_key(|r| (r.database, r.replica));
    all
}

/// The disks of each node that answers in time.
pub async fn ask_disks(peers: &dyn PeerNetwork, deadline: Duration) -> BTreeMap<NodeId, Vec<DiskReport>> {
    let responses = broadcast(peers, peers.nodes(), AgentRequest::Disks, deadline).await;
    responses
        .filter_map(|(node, response)| match response {
            AgentResponse::Disks(disks) => Some((node, disks)),
            _ => None,
        })
        .collect()
}

/// The settings of the replicas on each node that answers in time.
pub async fn ask_capacities(
    peers: &dyn PeerNetwork,
    map: &PartitionMap,
    deadline: Duration,
) -> CapacityReports {
    let nodes = map.nodes.keys().copied().collect();
    let mut all = CapacityReports::new();
    for (_, response) in broadcast(peers, nodes, AgentRequest::Capacities, deadline).await {
        if let AgentResponse::Capacities(reports) = response {
            all.extend(reports.into_iter().map(|copy| (copy.report.replica, copy)));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("agent-service")
            .postcard::<AgentRequest>("request")
            .postcard::<AgentResponse>("response")
            .check();
    }
}
