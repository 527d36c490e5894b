//! The governors' messages (`Service::Throttle`): verdicts on secondaries, the use of budgets, and reports for operators.
//! Since 0.5.

use super::board::Board;
use super::metering::UsageMeter;
use super::records::Condition;
use super::siblings::UseReport;
use bytes::Bytes;
use quorate_clock::unix_ms;
use quorate_model::{DatabaseId, Extensible, NodeId, PartitionMap};
use quorate_throttle::{Mode, Resource, Verdict};
use quorate_transport::{Handler, Peers, RpcError, Service, decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const SEND_DEADLINE: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
enum ThrottleRequest {
    /// All of the sender's verdicts on the receiver's primaries.
    Verdicts(Vec<(DatabaseId, Verdict)>),
    Report {
        with_databases: bool,
    },
    /// Since 0.9, like the next.
    Use(Extensible<UseReport>),
    /// The answer tells whether the map has all the usage that the node has measured.
    RecordUsage,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ThrottleReport {
    /// How processors are shared, or why they are not.
    pub shares: String,
    pub condition: Condition,
    pub databases: BTreeMap<DatabaseId, DatabaseThrottle>,
    /// Those that entered at this node.
    pub sessions: BTreeMap<DatabaseId, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DatabaseThrottle {
    /// From the primary's node only.
    pub used: BTreeMap<Resource, u64>,
    /// The statements that never wait.
    pub own_places: Option<u32>,
    pub verdicts: Vec<Verdict>,
    pub incidents: BTreeMap<Resource, u64>,
}

struct ThrottleService(Arc<Board>, Arc<UsageMeter>);

pub(super) fn serve(peers: &Peers, board: &Arc<Board>, meter: &Arc<UsageMeter>) {
    peers.register(Service::Throttle, Arc::new(ThrottleService(Arc::clone(board), Arc::clone(meter))));
}

#[async_trait::async_trait]
impl Handler for ThrottleService {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        let board = &self.0;
        let with_databases = match decode(&body)? {
            ThrottleRequest::Report { with_databases } => with_databases,
            ThrottleRequest::Verdicts(verdicts) => {
                board.post_remote(from, verdicts);
                return Ok(Bytes::new());
            }
            ThrottleRequest::Use(Extensible(report)) => {
                board.post_siblings(from, report);
                return Ok(Bytes::new());
            }
            ThrottleRequest::RecordUsage => return Ok(encode(&self.1.record().await)),
        };
        let (shares, condition) = (board.shares(), board.condition());
        let mut report = ThrottleReport { shares, condition, ..ThrottleReport::default() };
        if with_databases {
            report.sessions = board.gates.sessions.counts().into_iter().collect();
            for view in board.views(unix_ms()) {
                let (lane, mut used) = (&view.gate.allowance.lane, view.usage.shown);
                used.insert(Resource::Workers, (lane.active() + lane.waiting()).into());
                if !view.tenant.is_primary {
                    used.clear();
                }
                let throttle = DatabaseThrottle {
                    used,
                    own_places: lane.share(),
                    verdicts: view.verdicts,
                    incidents: view.incidents,
                };
                report.databases.insert(view.tenant.database, throttle);
            }
        }
        Ok(encode(&report))
    }
}

/// The reports of the nodes that answer in time.
pub async fn ask(
    peers: &Peers,
    map: &PartitionMap,
    with_databases: bool,
    deadline: Duration,
) -> BTreeMap<NodeId, ThrottleReport> {
    let calls = map.nodes.keys().map(|node| async move {
        let request = encode(&ThrottleRequest::Report { with_databases });
        Some((*node, decode(&peers.call(*node, Service::Throttle, request, deadline).await.ok()?).ok()?))
    });
    futures::future::join_all(calls).await.into_iter().flatten().collect()
}

/// Has every node record its usage in the map. Returns those that have not.
pub async fn record_usage(peers: &Peers, map: &PartitionMap, deadline: Duration) -> Vec<NodeId> {
    let calls = map.nodes.keys().map(|node| async move {
        let reply =
            peers.call(*node, Service::Throttle, encode(&ThrottleRequest::RecordUsage), deadline).await;
        (reply.ok().and_then(|reply| decode(&reply).ok()) != Some(true)).then_some(*node)
    });
    futures::future::join_all(calls).await.into_iter().flatten().collect()
}

/// Waits for no answer, because reports are repeated.
pub(super) fn send_use(peers: &Arc<Peers>, node: NodeId, report: UseReport) {
    let (peers, request) = (Arc::clone(peers), encode(&ThrottleRequest::Use(Extensible(report))));
    tokio::spawn(async move { peers.call(node, Service::Throttle, request, SEND_DEADLINE).await });
}

pub(super) struct VerdictSender {
    peers: Arc<Peers>,
    /// The nodes that got verdicts last time, and must learn of their end.
    told: Vec<NodeId>,
}

impl VerdictSender {
    pub(super) fn new(peers: Arc<Peers>) -> VerdictSender {
        VerdictSender { peers, told: Vec::new() }
    }

    /// Waits for no answer: what is lost is repeated at the next step.
    pub(super) fn send(&mut self, map: &PartitionMap, board: &Board) {
        let mut all: BTreeMap<NodeId, Vec<_>> = self.told.drain(..).map(|node| (node, Vec::new())).collect();
        for (database, verdict) in board
            .of_secondaries()
            .into_iter()
            .filter(|(_, verdict)| verdict.mode != Mode::None || verdict.resource == Resource::ReplayLag)
        {
            let primary =
                map.databases.get(&database).and_then(|record| record.node_of(record.current.primary));
            if let Some(node) = primary.filter(|node| *node != board.node) {
                all.entry(node).or_default().push((database, verdict));
            }
        }
        for (node, verdicts) in all {
            self.told.extend((!verdicts.is_empty()).then_some(node));
            let (peers, request) = (Arc::clone(&self.peers), encode(&ThrottleRequest::Verdicts(verdicts)));
            tokio::spawn(async move { peers.call(node, Service::Throttle, request, SEND_DEADLINE).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("throttle-service")
            .postcard::<ThrottleRequest>("request")
            .postcard::<ThrottleReport>("report")
            .check();
    }
}
