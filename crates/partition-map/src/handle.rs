//! The map as the rest of the node uses it.

use crate::contact::Leadership;
use crate::fitness::{FailedNodes, LeaderFitness};
use crate::rollback::Acknowledgements;
use crate::store::{MemoryDisk, PublishedMap, Store, StoreLocation};
use crate::supervisor::{RaftHandles, RaftSupervisor};
use crate::types::{LogId, MapProposal, ProposalId, leader_of};
use crate::wire::{
    EndOfLog, GetApplied, GetLogEnd, GetReadIndex, IsInitialised, MapRequest, NotServed, Propose,
};
use crate::{MapConfig, MapError, StartError};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use quorate_model::{Command, CommandResult, NodeId, NodeVerdicts, PartitionMap};
use quorate_tasks::Task;
use quorate_transport::{CallError, EncodedRequest, PeerNetwork, Request, TypedCalls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, watch};
use tokio::time::{Duration, Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const FILE: &str = "map.redb";
/// The limit of a whole proposal or barrier.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of one request to one node.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The pause after a failed request.
const ASK_PAUSE: Duration = Duration::from_millis(15);
/// How long a node may take to apply what is committed, before it counts as lagging.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const WITNESS_TIMEOUT: Duration = Duration::from_millis(500);
const FURTHER_WITNESSES: usize = 8;
/// The largest command, encoded.
pub const MAX_COMMAND_BYTES: usize = 4 * 1024 * 1024;

/// How recent a node's copy is. The greater one is the better source of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MapCopy {
    /// It is not empty, and not known to be rolled back.
    pub can_vote: bool,
    /// The term and the index of its last entry.
    pub last: Option<(u64, u64)>,
}

/// A shared handle to this node's copy of the partition map.
#[derive(Clone)]
pub struct MapHandle(Arc<Inner>);

struct Inner {
    node: NodeId,
    /// The voters and the map as the disk had them at the start.
    stored_voters: BTreeSet<NodeId>,
    stored_map: Arc<PartitionMap>,
    placing: Arc<Mutex<()>>,
    peers: Arc<dyn PeerNetwork>,
    /// `None` until Raft first starts.
    run: watch::Receiver<Option<RaftHandles>>,
    map: watch::Receiver<Arc<PartitionMap>>,
    applied: watch::Receiver<Option<LogId>>,
    leadership: watch::Receiver<Leadership>,
    member_changes: watch::Receiver<()>,
    fault: watch::Receiver<Option<String>>,
    failed: watch::Sender<FailedNodes>,
    incarnation: u64,
    next_number: AtomicU64,
    recoveries: mpsc::Sender<BTreeSet<NodeId>>,
    stop: CancellationToken,
    ended: CancellationToken,
}

impl Drop for Inner {
    /// Closes the log when the last handle is dropped.
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl MapHandle {
    /// Opens the log. In the background, registers `Service::Raft` and `Service::Map` and joins the group.
    pub fn start(
        config: MapConfig,
        peers: Arc<dyn PeerNetwork>,
    ) -> BoxFuture<'static, Result<MapHandle, StartError>> {
        Box::pin(async move {
            let place = StoreLocation::File(config.dir.join(FILE));
            MapHandle::start_at(place, config, peers).await
        })
    }

    /// Like [`MapHandle::start`], on a simulated disk. `config.dir` is not used.
    pub fn start_in_memory(
        config: MapConfig,
        disk: MemoryDisk,
        peers: Arc<dyn PeerNetwork>,
    ) -> BoxFuture<'static, Result<MapHandle, StartError>> {
        Box::pin(MapHandle::start_at(StoreLocation::Memory(disk), config, peers))
    }

    async fn start_at(
        place: StoreLocation,
        config: MapConfig,
        peers: Arc<dyn PeerNetwork>,
    ) -> Result<MapHandle, StartError> {
        config.check()?;
        let (node, first_voters, cluster) = (config.node, config.voters.clone(), config.cluster);
        let path = config.dir.join(FILE);
        let failed = watch::Sender::new(FailedNodes::default());
        let supervisor = RaftSupervisor {
            config,
            peers: peers.clone(),
            shown: PublishedMap::new(),
            acknowledged: Acknowledgements::default(),
            leadership: watch::Sender::default(),
            member_changes: watch::Sender::default(),
            failed: failed.subscribe(),
            fault: watch::Sender::default(),
        };
        let opened = Store::open(place, node, supervisor.shown.clone())
            .await
            .map_err(|e| StartError::Storage { path: path.clone(), reason: e.to_string() })?;
        if let Some((found, expected)) = opened.0.log.cluster().zip(cluster).filter(|(a, b)| a != b) {
            opened.0.log.close().await;
            return Err(StartError::OtherCluster { path, found, expected });
        }
        let stored: BTreeSet<_> = opened.0.voters().await.configs.into_iter().flatten().map(NodeId).collect();
        let stored_map = opened.0.stored_map().await;
        let ((present, run), (recoveries, ordered)) = (watch::channel(None), mpsc::channel(1));
        let incarnation = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_nanos() as u64);
        let (stop, ended) = (CancellationToken::new(), CancellationToken::new());
        let handle = MapHandle(Arc::new(Inner {
            node,
            stored_voters: if stored.is_empty() { first_voters } else { stored },
            placing: Arc::default(),
            stored_map,
            peers,
            run,
            map: supervisor.shown.map.subscribe(),
            applied: supervisor.shown.applied.subscribe(),
            leadership: supervisor.leadership.subscribe(),
            member_changes: supervisor.member_changes.subscribe(),
            fault: supervisor.fault.subscribe(),
            failed,
            incarnation,
            next_number: AtomicU64::new(0),
            recoveries,
            stop: stop.clone(),
            ended: ended.clone(),
        }));
        let supervising = async move {
            // The guard also signals after a panic.
            let _ended = ended.drop_guard();
            supervisor.supervise(opened, incarnation, present, ordered, stop).await
        };
        Task::new("map.supervise")
            .woken_by("storage failure")
            .woken_by("recovery")
            .critical_with_result(supervising)
            .spawn();
        Ok(handle)
    }

    /// The map that this node has applied. It is committed, but may lag behind the leader.
    pub fn watch(&self) -> watch::Receiver<Arc<PartitionMap>> {
        self.0.map.clone()
    }

    /// Hold this from reading the map until a new database is in it, so that the next placement at this node counts it.
    /// Only balance depends on that, so after a long wait the caller goes on without.
    pub async fn placement_turn(&self) -> Option<OwnedMutexGuard<()>> {
        const LONGEST_WAIT: Duration = Duration::from_secs(10);
        timeout(LONGEST_WAIT, self.0.placing.clone().lock_owned()).await.ok()
    }

    /// The newest map that this node has, also before it has reached a majority. Only for showing: until Raft runs, it
    /// comes from a disk that may be outdated.
    pub fn last_known(&self) -> Arc<PartitionMap> {
        if self.0.run.borrow().is_none() { self.0.stored_map.clone() } else { self.0.map.borrow().clone() }
    }

    /// The voters as this node last knew them. Empty if it has never seen the group.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let run = self.0.run.borrow().clone();
        let membership = run.map(|run| run.metrics.borrow_watched().membership_config.clone());
        let voters: BTreeSet<_> = membership.iter().flat_map(|m| m.voter_ids()).map(NodeId).collect();
        if voters.is_empty() { self.0.stored_voters.clone() } else { voters }
    }

    /// Whether this node knows of a change of voters that still needs a majority of the former voters too.
    pub fn is_changing_voters(&self) -> bool {
        let run = self.0.run.borrow().clone();
        let membership = run.map(|run| run.metrics.borrow_watched().membership_config.clone());
        membership.is_some_and(|m| m.membership().get_joint_config().len() > 1)
    }

    /// Changes with Raft's voters and learners, and when Raft starts, which also changes [`MapHandle::last_known`].
    pub fn member_changes(&self) -> watch::Receiver<()> {
        self.0.member_changes.clone()
    }

    /// The nodes whose daemon answers within the deadline, whether it has read the map or not.
    pub async fn answering(&self, deadline: Duration) -> BTreeSet<NodeId> {
        let answers = self.0.peers.ask_all(self.0.peers.nodes(), IsInitialised, deadline).await;
        answers
            .into_iter()
            .filter_map(|(node, answer)| answer.is_ok().then_some(node))
            .chain([self.0.node])
            .collect()
    }

    /// Of the nodes that answer within the deadline, except those of releases before 0.9.
    pub async fn copies(&self, deadline: Duration) -> BTreeMap<NodeId, MapCopy> {
        let mut copies = BTreeMap::new();
        for (node, answer) in self.0.peers.ask_all(self.0.peers.nodes(), GetLogEnd, deadline).await {
            let Ok(EndOfLog { last, is_outdated }) = answer else { continue };
            let last = last.map(|id| (id.leader_id.term, id.index));
            copies.insert(node, MapCopy { can_vote: last.is_some() && !is_outdated, last });
        }
        copies
    }

    /// Makes this node the only voter, with its copy as it is, and refuses the `lost` nodes for good. Changes that only
    /// they have are lost. After an error it may still succeed.
    pub async fn recover(&self, lost: BTreeSet<NodeId>) -> Result<(), MapError> {
        // The channel is full if a recovery is already ordered.
        let _ = self.0.recoveries.try_send(lost);
        self.read_barrier().await
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// Whether `node` leads, by this node's knowledge or by the word of another voter. That covers a node that has not
    /// heard of the election yet, and one whose copy of the map has failed.
    pub async fn is_led_by(&self, node: NodeId) -> bool {
        let mut leadership = self.leadership();
        if node == self.0.node || leadership.borrow().leader == Some(node) {
            return true;
        }
        let mut witnesses = self.voters();
        if witnesses == [node].into() {
            return true;
        }
        // A node without a copy may know voters that have long been replaced.
        witnesses.extend(self.0.peers.nodes().into_iter().take(FURTHER_WITNESSES));
        witnesses.retain(|witness| ![node, self.0.node].contains(witness));
        let ask = async |witness| {
            let answer = self.0.peers.ask(witness, GetReadIndex, WITNESS_TIMEOUT).await;
            if !matches!(answer, Ok(Err(NotServed::NotLeader(leader))) if leader == Some(node.0)) {
                std::future::pending::<()>().await;
            }
        };
        let mut answers = FuturesUnordered::from_iter(witnesses.into_iter().map(ask));
        tokio::select! {
            biased;
            Ok(()) = async { leadership.wait_for(|now| now.leader == Some(node)).await.map(drop) } => true,
            Some(()) = answers.next() => true,
            () = sleep(WITNESS_TIMEOUT) => false,
        }
    }

    /// Why this node's copy is unusable, if it is. Recovery is retried automatically.
    pub fn fault(&self) -> watch::Receiver<Option<String>> {
        self.0.fault.clone()
    }

    /// A node that fails its verdict, or is an end of a cut pair, leads only while no better one can be elected. A voter
    /// that fails it for [`MapConfig::replace_after`] is replaced like a lost one.
    pub fn set_verdicts(&self, verdicts: Arc<NodeVerdicts>) {
        self.0.failed.send_if_modified(|failed| failed.update(&verdicts, Instant::now()));
    }

    /// The age of the log's flush that is under way, or the duration of one that has just ended. The wait is zero
    /// while the map is idle.
    pub fn flush_wait(&self) -> Duration {
        self.0.run.borrow().as_ref().map_or(Duration::ZERO, |run| run.log.flush_wait())
    }

    /// The index of the last entry in this node's map, which stands still while the store has failed.
    pub fn applied_index(&self) -> Option<u64> {
        self.0.applied.borrow().map(|id| id.index)
    }

    /// `leader`, `follower`, `learner` or `unknown`.
    pub fn role_of(&self, node: NodeId) -> &'static str {
        let run = self.0.run.borrow().clone();
        let Some(metrics) = run.as_ref().map(|run| run.metrics.borrow_watched()) else { return "unknown" };
        let membership = metrics.membership_config.membership();
        if leader_of(&metrics) == Some(node.0) {
            "leader"
        } else if membership.voter_ids().any(|id| id == node.0) {
            "follower"
        } else if membership.get_node(&node.0).is_some() {
            "learner"
        } else {
            "unknown"
        }
    }

    /// Has the leader apply a command once, and returns the result. Retries across leader changes.
    pub fn propose(&self, command: Command) -> BoxFuture<'_, Result<CommandResult, MapError>> {
        Box::pin(async move {
            let number = self.0.next_number.fetch_add(1, Ordering::Relaxed);
            let id = ProposalId { node: self.0.node, incarnation: self.0.incarnation, number };
            Ok(self.ask(Propose(Box::new(MapProposal { id, command }))).await??)
        })
    }

    /// Returns once the local map is at least as new as what was committed when this was called.
    pub fn read_barrier(&self) -> BoxFuture<'_, Result<(), MapError>> {
        Box::pin(async move {
            let begun = Instant::now();
            let index = self.ask(GetReadIndex).await?;
            let left = ASK_TIMEOUT.saturating_sub(begun.elapsed());
            let mut applied = self.0.applied.clone();
            match timeout(left, applied.wait_for(|applied| at_least(*applied, index))).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(MapError::Stopped),
                Err(_) => Err(MapError::Timeout(ASK_TIMEOUT)),
            }
        })
    }

    /// Waits until the maps of `nodes` show all that is committed now. Returns the nodes that have not confirmed that in
    /// time, as a node of release 0.9 never does.
    pub fn lagging(&self, nodes: BTreeSet<NodeId>) -> BoxFuture<'_, BTreeSet<NodeId>> {
        Box::pin(async move {
            if nodes.is_empty() || self.read_barrier().await.is_err() {
                return nodes;
            }
            let index = *self.0.applied.borrow();
            let check = |node| async move {
                let has_applied = timeout(APPLY_TIMEOUT, self.until_applied(node, index)).await;
                (has_applied != Ok(true)).then_some(node)
            };
            futures::future::join_all(nodes.into_iter().map(check)).await.into_iter().flatten().collect()
        })
    }

    /// Returns false if the node refuses the question.
    async fn until_applied(&self, node: NodeId, index: Option<LogId>) -> bool {
        loop {
            match self.0.peers.ask(node, GetApplied, REQUEST_TIMEOUT).await {
                Ok(Ok(applied)) if at_least(applied, index) => return true,
                Err(CallError::Refused(_)) => return false,
                _ => sleep(ASK_PAUSE).await,
            }
        }
    }

    /// Stops Raft and closes the log. Every acknowledged entry is already on disk.
    pub async fn shutdown(&self) {
        self.0.stop.cancel();
        self.0.ended.cancelled().await;
    }

    /// Retries until a leader responds or [`ASK_TIMEOUT`] has passed.
    async fn ask<T: Send + 'static>(
        &self,
        question: impl Request<Protocol = MapRequest, Reply = Result<T, NotServed>>,
    ) -> Result<T, MapError> {
        let question = EncodedRequest::new(question);
        if question.size_bytes() > MAX_COMMAND_BYTES {
            return Err(MapError::TooLarge(question.size_bytes()));
        }
        let begun = Instant::now();
        let mut asked_leader = false;
        let mut hint = None;
        for attempt in 0.. {
            // Only a shutdown ends the retries. While the store is reopened, other nodes serve the request.
            if self.0.stop.is_cancelled() {
                return Err(MapError::Stopped);
            }
            let left = ASK_TIMEOUT.saturating_sub(begun.elapsed());
            if left.is_zero() {
                break;
            }
            // Two nodes may each name the other while the leadership changes.
            let was_redirected = hint.is_some();
            let Some(target) = self.target(hint.take(), attempt) else {
                sleep(ASK_PAUSE).await;
                continue;
            };
            let asking = self.0.peers.ask_encoded(target, &question, REQUEST_TIMEOUT.min(left));
            let answer = tokio::select! {
                biased;
                answer = asking => answer,
                // A leader that was replaced may never answer.
                true = self.until_succeeded(target) => Ok(Err(NotServed::Uncertain)),
            };
            match answer {
                Ok(Err(NotServed::NotLeader(Some(leader)))) if leader != target.0 => {
                    hint = Some(NodeId(leader));
                }
                Ok(Err(NotServed::NotLeader(_))) => {}
                Ok(Err(NotServed::Uncertain)) | Err(_) => asked_leader = true,
                Ok(Ok(answer)) => return Ok(answer),
            }
            if was_redirected || hint.is_none_or(|leader| leader == self.0.node) {
                sleep(ASK_PAUSE).await;
            }
        }
        if asked_leader { Err(MapError::Timeout(ASK_TIMEOUT)) } else { Err(MapError::NoLeader) }
    }

    /// Waits for news of another leader than `node`. Returns false if the map has stopped.
    async fn until_succeeded(&self, node: NodeId) -> bool {
        let mut leadership = self.leadership();
        let known = leadership.borrow().leader;
        let is_succeeded = |now: &Leadership| ![None, known, Some(node)].contains(&now.leader);
        leadership.wait_for(is_succeeded).await.is_ok()
    }

    /// The presumed leader, or else each voter in turn.
    fn target(&self, hint: Option<NodeId>, attempt: usize) -> Option<NodeId> {
        // A failed leader may never learn of its successor, so it asks the others.
        let has_failed = self.0.failed.borrow().fitness(self.0.node) == LeaderFitness::Failed;
        let has_yielded = has_failed && self.0.leadership.borrow().leader.is_none();
        let run = self.0.run.borrow().clone();
        let metrics =
            run.as_ref().map(|run| run.metrics.borrow_watched()).filter(|m| m.running_state.is_ok());
        let presumed = hint.or(metrics.as_ref().and_then(|m| leader_of(m)).map(NodeId));
        if let Some(leader) = presumed.filter(|leader| !has_yielded || *leader != self.0.node) {
            return Some(leader);
        }
        let membership = metrics.as_ref().map(|m| m.membership_config.membership());
        let mut voters: Vec<NodeId> =
            membership.into_iter().flat_map(|m| m.voter_ids()).map(NodeId).collect();
        if voters.is_empty() {
            voters = self.0.stored_voters.iter().copied().collect();
        }
        if voters.is_empty() {
            voters = self.0.peers.nodes();
        }
        let leads = !has_yielded && metrics.is_some_and(|m| m.state == ServerState::Leader);
        voters.retain(|id| *id != self.0.node || leads);
        (!voters.is_empty()).then(|| voters[attempt % voters.len()])
    }
}

/// Comparing indexes suffices, because both entries are committed.
fn at_least(applied: Option<LogId>, index: Option<LogId>) -> bool {
    applied.map(|id| id.index) >= index.map(|id| id.index)
}
