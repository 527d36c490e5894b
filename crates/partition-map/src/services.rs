//! Handlers for `Service::Raft` and `Service::Map`.

use crate::batch::{Batcher, Submitted};
use crate::contact::LeaderContact;
use crate::members::RemovalRequests;
use crate::rejoin::responder;
use crate::rollback::{Acknowledgements, KnownVoters};
use crate::store::{LogStore, PublishedMap};
use crate::types::{MapProposal, Raft};
use crate::wire::{MapRequest, MapResponse, RaftRequest, SnapshotReply};
use async_trait::async_trait;
use bytes::Bytes;
use openraft::error::{CheckIsLeaderError, RaftError};
use quorate_model::{CommandError, NodeId};
use quorate_transport::{Handler, RpcError, decode, encode};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) struct RaftService {
    pub(crate) raft: Raft,
    pub(crate) contact: Arc<LeaderContact>,
    pub(crate) shown: PublishedMap,
}

#[async_trait]
impl Handler for RaftService {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        if self.shown.is_removed(from) {
            return Err(RpcError::new("the node was removed from the cluster"));
        }
        let request = decode(&body)?;
        let vote = match &request {
            RaftRequest::Append(rpc) => rpc.vote,
            RaftRequest::Vote(rpc) => rpc.vote,
            RaftRequest::Snapshot(rpc) => rpc.vote,
        };
        if vote.leader_id.voted_for() != Some(from.0) {
            return Err(RpcError::new("a node leads and campaigns only in its own name"));
        }
        match request {
            RaftRequest::Append(rpc) => {
                self.contact.record_request(&rpc.vote, Instant::now());
                let reply = self.raft.append_entries(rpc).await.map_err(|e| fault(&e))?;
                Ok(encode(&reply))
            }
            RaftRequest::Vote(rpc) => {
                self.contact.record_vote_request(Instant::now());
                let reply = self.raft.vote(rpc).await.map_err(|e| fault(&e))?;
                Ok(encode(&reply))
            }
            RaftRequest::Snapshot(rpc) => {
                self.contact.record_request(&rpc.vote, Instant::now());
                let reply: SnapshotReply = match self.raft.install_snapshot(rpc).await {
                    Ok(reply) => Ok(reply),
                    Err(RaftError::APIError(error)) => Err(error),
                    Err(error) => return Err(fault(&error)),
                };
                Ok(encode(&reply))
            }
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
impl Handler for MapService {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        Ok(encode(&self.answer(from, decode(&body)?).await))
    }
}

impl MapService {
    async fn answer(&self, from: NodeId, question: MapRequest) -> MapResponse {
        match question {
            MapRequest::Leave { .. } if self.shown.is_removed(from) => MapResponse::Uncertain,
            MapRequest::LogEnd => responder::log_end(&self.store, self.store.last()),
            MapRequest::Applied => MapResponse::Index(*self.shown.applied.borrow()),
            MapRequest::Propose(proposal) => self.propose(from, *proposal).await,
            MapRequest::ReadIndex => self.read_index().await,
            MapRequest::WouldVote { last } => MapResponse::Poll(self.contact.would_vote(
                last >= self.store.last(),
                self.lease,
                Instant::now(),
            )),
            MapRequest::Status => match self.raft.is_initialized().await {
                Ok(initialised) => MapResponse::Status { initialised },
                Err(_) => MapResponse::Uncertain,
            },
            MapRequest::LastIncarnation => {
                let leads = self.contact.leads(Instant::now());
                responder::last_incarnation(
                    &self.store,
                    &self.shown,
                    from,
                    self.store.last().is_some(),
                    leads,
                )
            }
            MapRequest::Announce { incarnation } => {
                responder::record_incarnation(&self.store, from, incarnation).await
            }
            MapRequest::Leave { incarnation } => self.request_removal(from, incarnation),
            MapRequest::Evidence => {
                let membership = self.raft.metrics().borrow().membership_config.clone();
                let configs = membership.membership().get_joint_config().clone();
                // Metrics can lag behind the log.
                let configs = self.store.voter_configs().unwrap_or(configs);
                let voters = KnownVoters { as_of: self.store.last(), configs };
                responder::evidence(&self.store, &self.acknowledged, from, voters)
            }
            MapRequest::Rejoin => {
                self.reenter.cancel();
                MapResponse::Recorded
            }
        }
    }

    async fn propose(&self, from: NodeId, proposal: MapProposal) -> MapResponse {
        // Only the leader appends, so a proposal that comes from this node is the leader's or gets no further.
        let is_own = from.0 == self.raft.metrics().borrow().id;
        let objection = match proposal.id.node == from {
            true => proposal.command.objection_to(from, is_own),
            false => Some("a node proposes only in its own name"),
        };
        if let Some(objection) = objection {
            return MapResponse::Outcome(Err(CommandError::Unsafe(objection.to_owned())));
        }
        match self.batcher.submit(proposal).await {
            Submitted::Outcome(outcome) => MapResponse::Outcome(outcome),
            Submitted::NotLeader(leader) => MapResponse::NotLeader { leader },
            Submitted::Uncertain => MapResponse::Uncertain,
        }
    }

    fn request_removal(&self, node: NodeId, incarnation: u64) -> MapResponse {
        // The request is stale: the node has already rejoined.
        if self.store.incarnation_of(node) >= Some(incarnation) {
            return MapResponse::Uncertain;
        }
        if !self.contact.leads(Instant::now()) {
            return MapResponse::NotLeader { leader: None };
        }
        if self.removals.request(node, incarnation) { MapResponse::Left } else { MapResponse::Uncertain }
    }

    /// Raft confirms with a quorum that this node still leads.
    async fn read_index(&self) -> MapResponse {
        match self.raft.get_read_log_id().await {
            Ok((index, _)) => MapResponse::Index(index),
            Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(forward))) => {
                MapResponse::NotLeader { leader: forward.leader_id }
            }
            Err(_) => MapResponse::Uncertain,
        }
    }
}
