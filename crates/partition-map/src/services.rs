//! Handlers for `Service::Raft` and `Service::Map`.

use crate::batch::{Batcher, Submitted};
use crate::contact::LeaderContact;
use crate::members::RemovalRequests;
use crate::rejoin::responder;
use crate::rollback::{Acknowledgements, KnownVoters};
use crate::snapshot::{PartialSnapshot, SnapshotChunk};
use crate::store::{LogStore, PublishedMap, Raft};
use crate::types::{LogId, MapProposal, ProposalResult};
use crate::wire::{
    AppendReply, AppendRequest, Candidacy, IncomingMap, IncomingRaft, MapRequest, NotServed, RaftRequest,
    SnapshotReply, VoteReply,
};
use async_trait::async_trait;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse, VoteRequest};
use openraft::{LinearizerOption, ReadPolicy};
use parking_lot::Mutex;
use quorate_model::{CommandError, NodeId};
use quorate_transport::{Protocol, Replied, RequestHandler, RpcError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

pub(crate) struct RaftService {
    pub(crate) raft: Raft,
    pub(crate) contact: Arc<LeaderContact>,
    pub(crate) lease: Duration,
    pub(crate) shown: PublishedMap,
    pub(crate) snapshot: Mutex<PartialSnapshot>,
}

#[async_trait]
impl RequestHandler for RaftService {
    type Protocol = RaftRequest;

    async fn handle(&self, from: NodeId, request: RaftRequest) -> Result<Replied<RaftRequest>, RpcError> {
        if self.shown.is_removed(from) {
            return Err(RpcError::new("the node was removed from the cluster"));
        }
        let vote = match &request {
            RaftRequest::Append(rpc) => rpc.vote,
            RaftRequest::Vote(rpc) => rpc.vote,
            RaftRequest::Snapshot(rpc) => rpc.vote,
        };
        if vote.leader_id.node_id != from.0 {
            return Err(RpcError::new("a node leads and campaigns only in its own name"));
        }
        if !matches!(request, RaftRequest::Vote(_)) && self.contact.ignores(from, Instant::now()) {
            return Err(RpcError::new("the voters are electing another leader"));
        }
        match request.into_incoming() {
            IncomingRaft::Append { rpc, reply } => {
                self.contact.record_request(&rpc.vote, Instant::now());
                Ok(reply.with(self.append(rpc).await?))
            }
            IncomingRaft::Vote { rpc, reply } => {
                let wait = self.contact.record_vote_request(from, self.lease, Instant::now());
                if !wait.is_zero() {
                    sleep(wait).await;
                }
                Ok(reply.with(self.vote(rpc).await?))
            }
            IncomingRaft::Snapshot { rpc, reply } => {
                self.contact.record_request(&rpc.vote, Instant::now());
                Ok(reply.with(self.receive(rpc).await?))
            }
        }
    }
}

impl RaftService {
    async fn append(&self, request: AppendRequest) -> Result<AppendReply, RpcError> {
        let AppendRequest { vote, prev_log_id, entries, leader_commit } = request;
        let entries = entries.into_iter().map(Into::into).collect();
        let request = AppendEntriesRequest { vote, prev_log_id, entries, leader_commit };
        Ok(match self.raft.append_entries(request).await.map_err(|e| fault(&e))? {
            Ok(_) => AppendReply::Success,
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        })
    }

    /// openraft refuses votes for [`LONGEST_QUORUM_WAIT`](crate::config::LONGEST_QUORUM_WAIT) after a leader's request,
    /// unless the vote request says that this leader has handed over. Once the map's short lease is over, it says so.
    async fn vote(&self, Candidacy { vote, last_log_id }: Candidacy) -> Result<VoteReply, RpcError> {
        let own = self.raft.with_raft_state(|state| (*state.vote_ref(), state.vote_last_modified()));
        let (own, renewed) = own.await.map_err(|e| fault(&e))?;
        let is_over = renewed.is_none_or(|at| openraft::Instant::elapsed(&at) >= self.lease);
        let request = VoteRequest { vote, last_log_id, leadership_transfer_from: is_over.then_some(own) };
        self.raft.vote(request).await.map_err(|e| fault(&e))
    }

    async fn receive(&self, chunk: SnapshotChunk) -> Result<SnapshotReply, RpcError> {
        let leader = chunk.vote;
        let own = self.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(|e| fault(&e))?;
        if own > leader {
            return Ok(Ok(SnapshotResponse::new(own)));
        }
        let added = self.snapshot.lock().add(chunk);
        match added {
            Ok(Some(snapshot)) => self
                .raft
                .install_full_snapshot(leader, snapshot.into_raft())
                .await
                .map(Ok)
                .map_err(|e| fault(&e)),
            Ok(None) => Ok(Ok(SnapshotResponse::new(leader))),
            Err(mismatch) => Ok(Err(mismatch)),
        }
    }
}

fn fault(error: &impl std::fmt::Display) -> RpcError {
    RpcError::new(error.to_string())
}

/// Serves `Service::Map`, for the local node too.
#[derive(Clone)]
pub(crate) struct MapService {
    pub(crate) raft: Raft,
    pub(crate) batcher: Batcher,
    pub(crate) store: LogStore,
    pub(crate) contact: Arc<LeaderContact>,
    pub(crate) lease: Duration,
    pub(crate) shown: PublishedMap,
    pub(crate) removals: RemovalRequests,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) reenter: CancellationToken,
}

#[async_trait]
impl RequestHandler for MapService {
    type Protocol = MapRequest;

    async fn handle(&self, from: NodeId, request: MapRequest) -> Result<Replied<MapRequest>, RpcError> {
        Ok(match request.into_incoming() {
            IncomingMap::LogEnd { reply } => reply.with(responder::log_end(&self.store, self.store.last())),
            IncomingMap::Applied { reply } => reply.with(Ok(*self.shown.applied.borrow())),
            IncomingMap::Propose { proposal, reply } => reply.with(self.propose(from, *proposal).await),
            IncomingMap::ReadIndex { reply } => reply.with(self.read_index().await),
            IncomingMap::WouldVote { last, reply } => {
                let is_recent = last >= self.store.last();
                reply.with(Some(self.contact.would_vote(from, is_recent, self.lease, Instant::now())))
            }
            IncomingMap::Status { reply } => reply.with(self.raft.is_initialized().await.ok()),
            IncomingMap::LastIncarnation { reply } => {
                let leads = self.contact.leads(Instant::now());
                let initialised = self.store.last().is_some();
                reply.with(responder::last_incarnation(&self.store, &self.shown, from, initialised, leads))
            }
            IncomingMap::Announce { incarnation, reply } => {
                reply.with(self.store.record_incarnation(from, incarnation).await.is_ok())
            }
            IncomingMap::Leave { incarnation, reply } => reply.with(self.request_removal(from, incarnation)),
            IncomingMap::Evidence { reply } => {
                let membership = self.raft.metrics().borrow_watched().membership_config.clone();
                let configs = membership.membership().get_joint_config().clone();
                // Metrics can lag behind the log.
                let configs = self.store.voter_configs().unwrap_or(configs);
                let voters = KnownVoters { as_of: self.store.last(), configs };
                reply.with((responder::durable_mark(&self.store, &self.acknowledged, from), voters))
            }
            IncomingMap::Rejoin { reply } => {
                self.reenter.cancel();
                reply.with(true)
            }
        })
    }
}

impl MapService {
    async fn propose(&self, from: NodeId, proposal: MapProposal) -> Result<ProposalResult, NotServed> {
        // Only the leader appends, so a proposal that comes from this node is the leader's or gets no further.
        let is_own = from.0 == self.raft.metrics().borrow_watched().id;
        let objection = match proposal.id.node == from {
            true => proposal.command.objection_to(from, is_own),
            false => Some("a node proposes only in its own name"),
        };
        if let Some(objection) = objection {
            return Ok(Err(CommandError::Unsafe(objection.to_owned())));
        }
        match self.batcher.submit(proposal).await {
            Submitted::Outcome(outcome) => Ok(outcome),
            Submitted::NotLeader(leader) => Err(NotServed::NotLeader(leader)),
            Submitted::Uncertain => Err(NotServed::Uncertain),
        }
    }

    fn request_removal(&self, node: NodeId, incarnation: u64) -> Result<(), NotServed> {
        if self.shown.is_removed(node) {
            return Err(NotServed::Uncertain);
        }
        // The request is stale: the node has already rejoined.
        if self.store.incarnation_of(node) >= Some(incarnation) {
            return Err(NotServed::Uncertain);
        }
        if !self.contact.leads(Instant::now()) {
            return Err(NotServed::NotLeader(None));
        }
        if self.removals.request(node, incarnation) { Ok(()) } else { Err(NotServed::Uncertain) }
    }

    /// Raft confirms with a quorum that this node still leads.
    async fn read_index(&self) -> Result<Option<LogId>, NotServed> {
        // This takes two round trips, because the confirming heartbeat leaves only after the one in flight is answered.
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(4 * self.lease);
        match self.raft.get_read_log_id(option).await {
            Ok((index, _)) => Ok(Some(*index.log_id())),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(NotServed::NotLeader(forward.leader_id))
            }
            Err(_) => Err(NotServed::Uncertain),
        }
    }
}
