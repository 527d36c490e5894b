//! The messages that agents and the coordinator exchange over `Service::Agent`.

use crate::decide::rollout::{CapacityReport, CapacityReports};
use crate::decide::{Order, OrderError, OrderReply};
use crate::instance::{AnchorFile, AnchorListing, ImageOrigin};
use bytes::Bytes;
use quorate_model::relation::{PagesRead, RelationFile};
use quorate_model::{
    Capacity, CapacityGoal, DiskReport, Epoch, Extensible, Lsn, NodeId, PartitionMap, ReplicaDetails,
    ReplicaId, ReplicaReport,
};
use quorate_transport::{PeerNetwork, PeerProtocol, RpcError, Service, TypedCalls, decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

quorate_transport::requests! {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum AgentRequest -> AgentResponse, handled as IncomingAgent {
        /// Checks that the node's runtime responds.
        Ping as PingNode -> () => { () = Done },
        /// From the coordinator to a replica's node.
        Order(order: Order) as ExecuteOrder -> Result<OrderReply, OrderError> => OrderResult,
        /// Asks for the reports of the node's replicas.
        Reports as GetReplicaReports -> Vec<ReplicaReport> => Reports,
        /// From every node to the coordinator, regularly: the reports of all its replicas.
        Push(reports: Vec<ReplicaReport>) as PushReports -> () => { () = Done },
        /// From a primary to a voter: asks it to confirm that it has promised no newer term.
        Confirm { voter: ReplicaId, epoch: Epoch } as ConfirmTerm -> bool => Confirmed,
        /// From any node to the coordinator: an operator suspects this node.
        Doubt(node: NodeId) as DoubtNode -> () => { () = Done },
        /// Asks for the state of the node's disks. Since 0.2.
        Disks as GetDisks -> Vec<DiskReport> => Disks,
        /// Asks for the settings that the node's replicas run with. Since 0.3.
        Capacities as GetCapacities -> Vec<CapacityReport> => Capacities,
        /// From the coordinator: one step of a change of settings. Since 0.3.
        ApplyCapacity(order: CapacityOrder) as ApplyCapacityOrder -> Result<(), String> => CapacityApplied,
        /// Between two pushes: the reports that are news. Since 0.6.
        PushNews(reports: Vec<ReplicaReport>) as PushChangedReports -> () => { () = Done },
        /// From a primary to a replica, which first replays the WAL before `after`. Since 0.9.
        Scrub { replica: ReplicaId, after: Lsn, request: ScrubRequest }
            as ScrubCall -> Result<ScrubReply, String> => Scrubbed,
        /// From a standby to its primary. Since 0.9.
        Anchor { primary: ReplicaId, standby: ReplicaId, request: AnchorRequest }
            as AnchorCall -> Result<AnchorReply, String> => Anchor,
        /// From a primary to a standby that acknowledges too little. If that is ready for more WAL, it reconnects a
        /// silent tunnel, and answers with the bytes that it has received. Since 0.10.
        CheckTunnel { standby: ReplicaId, term: Epoch } as CheckStandbyTunnel -> Option<u64> => TunnelChecked,
        /// From a new database's secondary to its primary. Since 0.10.
        Origin { primary: ReplicaId } as GetImageOrigin -> Option<ImageOrigin> => Origin,
    }
}

impl PeerProtocol for AgentRequest {
    const SERVICE: Service = Service::Agent;

    fn encode_message(self) -> Bytes {
        encode_detailed(self)
    }

    fn decode_message(body: Bytes) -> Result<Self, RpcError> {
        decode_detailed(&body)
    }

    fn encode_response(response: AgentResponse) -> Bytes {
        encode_detailed(response)
    }

    fn decode_response(body: Bytes) -> Result<AgentResponse, RpcError> {
        match decode(&body)? {
            AgentResponse::Reports(_) | AgentResponse::Capacities(_) => decode_detailed(&body),
            without_reports => Ok(without_reports),
        }
    }
}

quorate_transport::requests! {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum AnchorRequest -> AnchorReply, handled as IncomingAnchor {
        /// `settled`: the standby has an anchor, which needs no catalog rows of the time before.
        Follow { settled: Option<Lsn>, keep_bytes: u64 } as FollowAnchor -> Option<Lsn> => Floor,
        /// The primary's anchor then rests.
        List { replayed: Lsn } as ListAnchorFiles -> AnchorListing => Listing,
        Read { file: AnchorFile, offset: u64 } as ReadAnchorFile -> Bytes => Piece,
        /// Whether the standby may restart now.
        Turn { is_overdue: bool } as RequestRestartTurn -> bool => Turn,
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AnchorReply {
    /// How far the standby's anchor may advance. `None` if the primary has none.
    Floor(Option<Lsn>),
    Listing(AnchorListing),
    Piece(Bytes),
    Turn(bool),
}

quorate_transport::requests! {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    pub enum ScrubRequest -> ScrubReply, handled as IncomingScrub {
        List as ListRelationFiles -> Vec<(RelationFile, u32)> => Files,
        Read(pieces: Vec<(RelationFile, Range<u32>)>) as ReadRelationPages -> (Lsn, Vec<PagesRead>) => {
            (redo, pieces) = Pages { redo, pieces },
        },
        Checkpoint as CheckpointReplica -> () => { () = Done },
        /// To a copy in a following region: the end of the WAL that it has received. Since 0.10.
        Received as GetReceivedEnd -> Lsn => Received,
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ScrubReply {
    /// Each with its pages.
    Files(Vec<(RelationFile, u32)>),
    /// Every change before `redo` was in the files.
    Pages {
        redo: Lsn,
        pieces: Vec<PagesRead>,
    },
    Done,
    Received(Lsn),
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
    Scrubbed(Result<ScrubReply, String>),
    Anchor(Result<AnchorReply, String>),
    TunnelChecked(Option<u64>),
    Origin(Option<ImageOrigin>),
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

/// A message that may hold reports. Their details follow it on the wire, where 0.8 ignores them.
pub trait WithReports: Serialize + DeserializeOwned {
    fn reports(&mut self) -> Vec<&mut ReplicaReport>;
}

impl WithReports for AgentRequest {
    fn reports(&mut self) -> Vec<&mut ReplicaReport> {
        match self {
            AgentRequest::Push(reports) | AgentRequest::PushNews(reports) => reports.iter_mut().collect(),
            _ => Vec::new(),
        }
    }
}

impl WithReports for AgentResponse {
    fn reports(&mut self) -> Vec<&mut ReplicaReport> {
        match self {
            AgentResponse::Reports(reports) => reports.iter_mut().collect(),
            AgentResponse::Capacities(copies) => copies.iter_mut().map(|copy| &mut copy.report).collect(),
            _ => Vec::new(),
        }
    }
}

pub fn encode_detailed(mut message: impl WithReports) -> Bytes {
    let details: Vec<_> = message.reports().into_iter().map(|r| std::mem::take(&mut r.details)).collect();
    if details.is_empty() { encode(&message) } else { encode(&(message, Extensible(details))) }
}

pub fn decode_detailed<T: WithReports>(bytes: &[u8]) -> Result<T, RpcError> {
    let Ok((mut message, details)) = decode::<(T, Extensible<Vec<ReplicaDetails>>)>(bytes) else {
        return decode(bytes);
    };
    message.reports().into_iter().zip(details.0).for_each(|(report, details)| report.details = details);
    Ok(message)
}

/// The replica reports of each node that answers in time, including this one.
pub async fn ask_reports(
    peers: &dyn PeerNetwork,
    deadline: Duration,
) -> BTreeMap<NodeId, Vec<ReplicaReport>> {
    ask_reports_of(peers, peers.nodes(), deadline).await
}

pub(crate) async fn ask_reports_of(
    peers: &dyn PeerNetwork,
    nodes: Vec<NodeId>,
    deadline: Duration,
) -> BTreeMap<NodeId, Vec<ReplicaReport>> {
    let replies = peers.ask_all(nodes, GetReplicaReports, deadline).await;
    replies.into_iter().filter_map(|(node, reply)| Some((node, reply.ok()?))).collect()
}

/// Drops the reports about other nodes' replicas: a node speaks for its own only.
pub(crate) fn retain_own(reports: &mut Vec<ReplicaReport>, from: NodeId, map: &PartitionMap) {
    let home = |report: &ReplicaReport| map.databases.get(&report.database)?.node_of(report.replica);
    reports.retain(|report| report.node == from && home(report).is_none_or(|home| home == from));
}

/// [`ask_reports`] as one list, sorted by database and replica.
pub async fn collect_reports(peers: &dyn PeerNetwork, deadline: Duration) -> Vec<ReplicaReport> {
    let mut all: Vec<ReplicaReport> = ask_reports(peers, deadline).await.into_values().flatten().collect();
    all.sort_by_key(|r| (r.database, r.replica));
    all
}

/// The disks of each node that answers in time.
pub async fn ask_disks(peers: &dyn PeerNetwork, deadline: Duration) -> BTreeMap<NodeId, Vec<DiskReport>> {
    let replies = peers.ask_all(peers.nodes(), GetDisks, deadline).await;
    replies.into_iter().filter_map(|(node, reply)| Some((node, reply.ok()?))).collect()
}

/// The settings of the replicas on each node that answers in time.
pub async fn ask_capacities(
    peers: &dyn PeerNetwork,
    map: &PartitionMap,
    deadline: Duration,
) -> CapacityReports {
    let replies = peers.ask_all(map.nodes.keys().copied(), GetCapacities, deadline).await;
    let reports = replies.into_iter().flat_map(|(_, reply)| reply.unwrap_or_default());
    reports.map(|copy| (copy.report.replica, copy)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::unwrap_used)]
    fn details_reach_this_release_and_the_previous_one_reads_the_rest() {
        let plain = ReplicaReport::absent(quorate_model::DatabaseId(1), ReplicaId(2), NodeId(3));
        let mut detailed = plain.clone();
        detailed.details.replay_lsn = Some(quorate_model::Lsn(7));
        let request = AgentRequest::Push(vec![detailed.clone()]);
        let only = |mut request: AgentRequest| request.reports().remove(0).clone();
        assert_eq!(only(decode_detailed(&encode_detailed(request.clone())).unwrap()), detailed);
        assert_eq!(only(decode(&encode_detailed(request.clone())).unwrap()), plain);
        assert_eq!(only(decode_detailed(&encode(&request)).unwrap()), plain);
    }

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("agent-service")
            .postcard::<AgentRequest>("request")
            .postcard::<AgentResponse>("response")
            .check();
    }
}
