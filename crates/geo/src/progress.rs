//! Asks this region's nodes how far their copies are, and how far those of their primaries' databases.

use crate::context::{GeoNode, monotonic_ms};
use crate::wire::{GeoLag, HeldWal};
use quorate_clock::unix_ms;
use quorate_model::{
    Database, DatabaseId, Extensible, Lsn, NodeId, PartitionMap, ReplicaId, ReplicaReport, RunState, ServerId,
};
use quorate_transport::{
    BareReply, PeerProtocol, Protocol, Replied, RequestHandler, RpcError, Service, TypedCalls,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_millis(1_500);
/// A replica whose time is older is asked for its last commit.
const SAMPLED_MS: u64 = 3_000;

quorate_transport::requests! {
    #[derive(Serialize, Deserialize)]
    pub enum ProgressRequest -> BareReply, handled as IncomingProgress {
        /// See [`GeoNode::is_confirmed`].
        IsConfirmed as IsRegionConfirmed -> bool,
        /// Asks for the progress of one server or of all.
        Progress(server: Option<ServerId>) as GetNodeProgress -> Extensible<NodeProgress>,
    }
}

impl PeerProtocol for ProgressRequest {
    const SERVICE: Service = Service::Regions;
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeProgress {
    pub primaries: BTreeMap<DatabaseId, PrimaryProgress>,
    pub copies: BTreeMap<ReplicaId, FollowerState>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PrimaryProgress {
    /// How far a quorum has its WAL, while its gate is open.
    pub end: Option<Lsn>,
    pub size_bytes: u64,
    pub copies: usize,
    pub held: Option<HeldWal>,
    pub lag: Option<GeoLag>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowerState {
    /// `None` while it could not be promoted.
    pub held: Option<HeldWal>,
    pub has_no_data: bool,
    pub lag: Option<GeoLag>,
    pub replay_lag_ms: u64,
    pub trouble: Option<String>,
    pub progress: Option<String>,
}

/// What a node knows by itself of a database in two regions.
pub struct GeoGauges {
    pub database: DatabaseId,
    /// Only the owner knows.
    pub copies: Option<usize>,
    /// Milliseconds and bytes.
    pub lag: Option<(u64, u64)>,
}

pub struct ProgressService(pub Arc<GeoNode>);

#[async_trait::async_trait]
impl RequestHandler for ProgressService {
    type Protocol = ProgressRequest;

    async fn handle(
        &self,
        _: NodeId,
        request: ProgressRequest,
    ) -> Result<Replied<ProgressRequest>, RpcError> {
        Ok(match request.into_incoming() {
            IncomingProgress::IsConfirmed { reply } => reply.with(self.0.is_confirmed()),
            IncomingProgress::Progress { server, reply } => {
                let map = self.0.map();
                ask_for_times(&self.0, &map, server).await;
                reply.with(Extensible(here(&self.0, &map, server)))
            }
        })
    }
}

pub async fn ask_is_confirmed(node: &GeoNode, to: NodeId) -> Option<bool> {
    node.parts.peers.ask(to, IsRegionConfirmed, DEADLINE).await.ok()
}

fn meant<'m>(
    map: &'m PartitionMap,
    all: impl Iterator<Item = &'m Database>,
    server: Option<ServerId>,
) -> Vec<&'m Database> {
    all.filter(|database| {
        server.is_none_or(|server| server == database.server) && map.geo_of(database).is_some()
    })
    .collect()
}

/// From the nodes that answer in time.
pub async fn gather(node: &GeoNode, map: &PartitionMap, server: Option<ServerId>) -> NodeProgress {
    let replicas = meant(map, map.databases.values(), server)
        .into_iter()
        .flat_map(|database| database.replicas.values());
    let nodes = BTreeSet::from_iter(replicas.map(|replica| replica.node));
    let answers = node.parts.peers.ask_all(nodes, GetNodeProgress(server), DEADLINE).await;
    let mut all = NodeProgress::default();
    for Extensible(NodeProgress { primaries, copies }) in answers.into_iter().flat_map(|(_, answer)| answer) {
        all.primaries.extend(primaries);
        all.copies.extend(copies);
    }
    all
}

/// The owner may be gone, and this daemon restarted since.
async fn ask_for_times(node: &GeoNode, map: &PartitionMap, server: Option<ServerId>) {
    let following =
        meant(map, map.databases.on_node(node.link.node), server).into_iter().filter(|of| of.is_following());
    let asking = following
        .flat_map(|of| of.replicas_on(node.link.node).map(move |replica| (of, replica)))
        .map(|(of, replica)| async move {
            let state = node.replica_state(of, replica);
            let is_sampled =
                state.wal.lock().lag(monotonic_ms(), unix_ms()).is_some_and(|lag| lag.ms < SAMPLED_MS);
            let until_ms =
                node.parts.agent.instance(replica).filter(|_| !is_sampled)?.replayed_until_ms().await.ok()?;
            state.wal.lock().note_sample_reached(until_ms);
            Some(())
        });
    futures::future::join_all(Vec::from_iter(asking)).await;
}

fn here(node: &GeoNode, map: &PartitionMap, server: Option<ServerId>) -> NodeProgress {
    let reports =
        BTreeMap::from_iter(node.parts.agent.reports().into_iter().map(|report| (report.replica, report)));
    let mut progress = NodeProgress::default();
    for database in meant(map, map.databases.on_node(node.link.node), server) {
        if let Some(end) = map
            .slept_end(database)
            .filter(|_| database.node_of(database.current.primary) == Some(node.link.node))
        {
            progress.primaries.insert(
                database.id,
                of_sent(node, database, Some(end), end, map.slept_bytes(database).unwrap_or(0)),
            );
            continue;
        }
        for report in database.replicas_on(node.link.node).filter_map(|replica| reports.get(&replica)) {
            if database.is_following() {
                progress.copies.insert(report.replica, of_copy(node, database, report));
            } else if report.replica == database.current.primary {
                progress.primaries.insert(database.id, of_primary(node, database, report));
            }
        }
    }
    progress
}

fn of_copy(node: &GeoNode, database: &Database, report: &ReplicaReport) -> FollowerState {
    let state = node.replica_state(database, report.replica);
    let mut wal = state.wal.lock();
    let position = report.position.filter(|_| report.run.is_responsive());
    position.inspect(|position| wal.note_flush(position.lsn));
    FollowerState {
        held: position.map(|_| wal.held),
        has_no_data: matches!(report.run, RunState::Building) && report.pid.is_none(),
        lag: position.and_then(|_| wal.lag(monotonic_ms(), unix_ms())),
        replay_lag_ms: report.details.replay_lag_ms,
        trouble: report.run.reason().map(str::to_owned).or(wal.trouble.clone()),
        progress: report.progress(),
    }
}

fn of_primary(node: &GeoNode, database: &Database, report: &ReplicaReport) -> PrimaryProgress {
    let end = node.parts.agent.quorum_end(database.id, database.epoch.term());
    of_sent(
        node,
        database,
        end.filter(|_| report.gate.is_open()),
        end.unwrap_or(report.flush_lsn),
        report.size_bytes,
    )
}

fn of_sent(
    node: &GeoNode,
    database: &Database,
    end: Option<Lsn>,
    flushed: Lsn,
    size_bytes: u64,
) -> PrimaryProgress {
    let sent = node.sent.lock().get(&database.id).cloned().unwrap_or_default();
    let copies = sent.copies.lock();
    PrimaryProgress {
        end,
        size_bytes,
        copies: copies.count(monotonic_ms()),
        held: copies.held(),
        lag: copies.lag(flushed, unix_ms()),
    }
}

pub fn gauges(node: &GeoNode) -> Vec<GeoGauges> {
    let map = node.map();
    if map.regions.servers.is_empty() {
        return Vec::new();
    }
    let (NodeProgress { primaries, copies }, both) =
        (here(node, &map, None), |lag: GeoLag| (lag.ms, lag.bytes));
    let of = |database: &Database| {
        let copy =
            database.replicas.keys().find_map(|replica| copies.get(replica)).map(|copy| (None, copy.lag));
        let (copies, lag) =
            copy.or(primaries.get(&database.id).map(|primary| (Some(primary.copies), primary.lag)))?;
        Some(GeoGauges { database: database.id, copies, lag: lag.map(both) })
    };
    map.databases.on_node(node.link.node).filter_map(of).collect()
}

impl NodeProgress {
    /// The replicas that could be promoted, the most advanced first.
    pub fn ranked(&self, database: &Database) -> Vec<(HeldWal, ReplicaId)> {
        let mut all = Vec::from_iter(
            database.copies().filter_map(|replica| Some((self.copies.get(&replica)?.held?, replica))),
        );
        all.sort_by_key(|(held, replica)| (std::cmp::Reverse(held.flushed), *replica));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("regions-service")
            .postcard::<ProgressRequest>("request")
            .postcard::<Extensible<NodeProgress>>("progress")
            .check();
    }
}
