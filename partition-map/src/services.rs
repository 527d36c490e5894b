//! Handlers for `Service::Raft` and `Service::Map`.

use crate::batch::{Batcher, Submitted};
use crate::contact::Contact;
use crate::members::Departures;
use crate::rejoin::responder;
use crate::rollback::{Acknowledgements, KnownVoters};
use crate::store::{LogStore, Shown};
use crate::types::Raft;
use crate::wire::{Answer, Question, RaftRequest, SnapshotReply};
use async_trait::async_trait;
use bytes::Bytes;
use openraft::error::{CheckIsLeaderError, RaftError};
use quorate_model::NodeId;
use quorate_transport::{Fault, Handler, decode, encode};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) struct RaftService {
    pub(crate) raft: Raft,
    pub(crate) contact: Arc<Contact>,
}

#[async_trait]
impl Handler for RaftService {
    async fn call(&self, _: NodeId, body: Bytes) -> Result<Bytes, Fault> {
        match decode(&body)? {
            RaftRequest::Append(rpc) => {
                self.contact.heard(&rpc.vote, Instant::now());
                let reply = self.raft.append_entries(rpc).await.map_err(|e| fault(&e))?;
                Ok(encode(&reply))
            }
            RaftRequest::Vote(rpc) => {
                let reply = self.raft.vote(rpc).await.map_err(|e| fault(&e))?;
                Ok(encode(&reply))
            }
            RaftRequest::Snapshot(rpc) => {
                self.contact.heard(&rpc.vote, Instant::now());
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

fn fault(error: &impl std::fmt::Display) -> Fault {
    Fault::new(error.to_string())
}

/// Serves `Service::Map`, for the local node too.
#[derive(Clone)]
pub(crate) struct MapService {
    pub(crate) raft: Raft,
    pub(crate) batcher: Batcher,
    pub(crate) store: LogStore,
    pub(crate) contact: Arc<Contact>,
    pub(crate) lease: Duration,
    pub(crate) shown: Shown,
    pub(crate) departures: Departures,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) reenter: CancellationToken,
}

#[async_trait]
impl Handler for MapService {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, Fault> {
        Ok(encode(&self.answer(from, decode(&body)?).await))
    }
}

impl MapService {
    async fn answer(&self, from: NodeId, question: Question) -> Answer {
        match question {
            Question::Propose(proposal) => match self.batcher.submit(*proposal).await {
                Submitted::Outcome(outcome) => Answer::Outcome(outcome),
                Submitted::NotLeader(leader) => Answer::NotLeader { leader },
                Submitted::Uncertain => Answer::Uncertain,
            },
            Question::ReadIndex => self.read_index().await,
            Question::WouldVote { last } => {
                Answer::Poll(self.contact.would_vote(last >= self.store.last(), self.lease, Instant::now()))
            }
            Question::Status => match self.raft.is_initialized().await {
                Ok(initialised) => Answer::Status { initialised },
                Err(_) => Answer::Uncertain,
            },
            Question::Recall => {
                let leads = self.contact.leads(Instant::now());
                responder::recall(&self.store, &self.shown, from, self.store.last().is_some(), leads)
            }
            Question::Live { life } => responder::note(&self.store, from, life).await,
            Question::Leave { life } => self.let_out(from, life),
            Question::Evidence => {
                let membership = self.raft.metrics().borrow().membership_config.clone();
                let configs = membership.membership().get_joint_config().clone();
                // Metrics can lag behind the log.
                let configs = self.store.voter_configs().unwrap_or(configs);
                let voters = KnownVoters { as_of: self.store.last(), configs };
                responder::evidence(&self.store, &self.acknowledged, from, voters)
            }
            Question::Reenter => {
                self.reenter.cancel();
                Answer::Noted
            }
        }
    }

    fn let_out(&self, node: NodeId, life: u64) -> Answer {
        // The request is stale: the node has already rejoined.
        if self.store.life_of(node) >= Some(life) {
            return Answer::Uncertain;
        }
        if !self.contact.leads(Instant::now()) {
            return Answer::NotLeader { leader: None };
        }
        if self.departures.request(node, life) { Answer::Left } else { Answer::Uncertain }
    }

    /// Raft confirms with a quorum that this node still leads.
    async fn read_index(&self) -> Answer {
        match self.raft.get_read_log_id().await {
            Ok((index, _)) => Answer::Index(index),
            Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(forward))) => {
                Answer::NotLeader { leader: forward.leader_id }
            }
            Err(_) => Answer::Uncertain,
        }
    }
}
