//! Raft's requests to other nodes, over the transport.

use crate::contact::LeaderContact;
use crate::replies::LastReplies;
use crate::rollback::{Acknowledgements, DurableMark};
use crate::snapshot::{MapSnapshot, RaftSnapshot};
use crate::transfer::TransferAllowance;
use crate::types::{LeaderId, Types, Vote};
use crate::wire::{
    AppendEntries, AppendReply, AppendRequest, Candidacy, InstallSnapshot, RaftRequest, RequestVote,
    VoteReply, encoded_bytes,
};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::EmptyNode;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest};
use quorate_model::NodeId;
use quorate_tasks::Backoff;
use quorate_transport::{CallError, PeerNetwork, Request, TypedCalls};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Pauses between requests to an unreachable node. They are short because the leader must reach a returning
/// follower before that starts an election.
const UNREACHABLE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(100));
/// A late vote does no harm, and an election fails if none comes.
pub(crate) const VOTE_DEADLINE: Duration = Duration::from_secs(30);
/// A heartbeat's answer counts for this many of its intervals.
const HEARTBEAT_INTERVALS: u32 = 8;

pub(crate) struct Network {
    pub(crate) peers: Arc<dyn PeerNetwork>,
    pub(crate) replies: LastReplies,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) contact: Arc<LeaderContact>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = RaftLink;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> RaftLink {
        RaftLink {
            peers: self.peers.clone(),
            replies: self.replies.clone(),
            acknowledged: self.acknowledged.clone(),
            contact: self.contact.clone(),
            allowance: TransferAllowance::default(),
            target,
        }
    }
}

/// Raft's client for one node.
pub(crate) struct RaftLink {
    peers: Arc<dyn PeerNetwork>,
    replies: LastReplies,
    acknowledged: Acknowledgements,
    contact: Arc<LeaderContact>,
    allowance: TransferAllowance,
    target: u64,
}

type RaftCallError = RPCError<Types>;

fn unreachable(reason: &str) -> RaftCallError {
    RPCError::Unreachable(Unreachable::from_string(reason))
}

impl RaftLink {
    /// openraft must not see replies from a log that was rolled back: it panics with debug assertions, and without them
    /// goes on counting entries that the node has lost.
    fn check_log(&self, leader: LeaderId) -> Result<(), RaftCallError> {
        if self.acknowledged.rolled_back(leader).contains(&NodeId(self.target)) {
            return Err(unreachable("its log was rolled back"));
        }
        Ok(())
    }

    fn check_not_silent(&self, now: Instant) -> Result<(), RaftCallError> {
        if self.contact.is_silent(now) {
            return Err(unreachable("this node makes way for another leader"));
        }
        Ok(())
    }

    /// Sends a copy of the request in every `interval`, and returns the first answer.
    ///
    /// openraft sends no heartbeat while one is unanswered, so during one long wait the follower would miss its leader.
    /// A short wait would discard every answer on a slow link or an overloaded machine, and cost the leader its quorum.
    async fn send_heartbeat(
        &self,
        request: AppendRequest,
        interval: Duration,
    ) -> Result<AppendReply, RaftCallError> {
        let mut calls = FuturesUnordered::new();
        loop {
            self.check_not_silent(Instant::now())?;
            let copy = AppendEntries(request.clone());
            calls.push(self.ask(copy, RPCTypes::AppendEntries, HEARTBEAT_INTERVALS * interval));
            if let Ok(Some(outcome)) = timeout(interval, calls.next()).await {
                return outcome;
            }
        }
    }

    /// Sends a leader's request, which carries so many `bytes` of entries or of a snapshot.
    async fn replicate<R: Request<Protocol = RaftRequest>>(
        &mut self,
        request: R,
        action: RPCTypes,
        bytes: u64,
        deadline: Duration,
    ) -> Result<R::Reply, RaftCallError> {
        let begun = Instant::now();
        self.check_not_silent(begun)?;
        let outcome = self.ask(request, action, deadline + self.allowance.time_for(bytes)).await;
        match &outcome {
            Ok(_) => self.allowance.record_reply(bytes, begun.elapsed().saturating_sub(deadline)),
            Err(RPCError::Timeout(_)) => self.allowance.record_timeout(),
            Err(_) => {}
        }
        outcome
    }

    async fn ask<R: Request<Protocol = RaftRequest>>(
        &self,
        request: R,
        action: RPCTypes,
        deadline: Duration,
    ) -> Result<R::Reply, RaftCallError> {
        match self.peers.ask(NodeId(self.target), request, deadline).await {
            Ok(reply) => {
                self.replies.record(self.target, Instant::now());
                Ok(reply)
            }
            Err(CallError::Timeout(timeout)) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.peers.me().0,
                target: self.target,
                timeout,
            })),
            // A node that is starting, or has stopped Raft, also needs the backoff.
            Err(error) => Err(RPCError::Unreachable(Unreachable::new(&error))),
        }
    }
}

impl RaftNetworkV2<Types> for RaftLink {
    type SnapshotData = MapSnapshot;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RaftCallError> {
        let node = NodeId(self.target);
        let vote = rpc.vote.leader_id;
        let previous = rpc.prev_log_id;
        let last = rpc.entries.last().map(|entry| entry.log_id).or(previous);
        // Read before sending: requests run concurrently, so a later acknowledgement proves nothing about this one.
        let before = self.acknowledged.of(node);
        let must_match = before.vote == vote && previous <= before.last;
        let entries = rpc.entries.into_iter().map(Into::into).collect();
        let rpc = AppendRequest {
            vote: rpc.vote,
            prev_log_id: previous,
            entries,
            leader_commit: rpc.leader_commit,
        };
        let bytes = rpc.entries.iter().map(encoded_bytes).sum::<usize>() as u64;
        let reply = match bytes {
            0 => self.send_heartbeat(rpc, option.hard_ttl()).await?,
            _ => {
                self.replicate(AppendEntries(rpc), RPCTypes::AppendEntries, bytes, option.hard_ttl()).await?
            }
        };
        match reply {
            AppendReply::Success => self.acknowledged.record(node, DurableMark { vote, last }),
            AppendReply::Conflict if must_match => self.acknowledged.mark_rolled_back(node, vote),
            _ => {}
        }
        self.check_log(vote)?;
        Ok(match reply {
            AppendReply::Success => Ok(last),
            AppendReply::PartialSuccess(matching) => Ok(matching),
            AppendReply::Conflict => {
                let log_id =
                    previous.ok_or_else(|| unreachable("it reports a conflict before the first entry"))?;
                Err(AppendError::Conflict { log_id, hint: None })
            }
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        RaftSnapshot { snapshot, .. }: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let mut cancel = std::pin::pin!(cancel);
        let mut offset = 0;
        loop {
            if let Some(closed) = cancel.as_mut().now_or_never() {
                return Err(closed.into());
            }
            let chunk = snapshot.chunk_at(offset, vote);
            let end = offset + chunk.data.len();
            let is_last = chunk.done;
            // The follower answers the last chunk only after it has stored the whole snapshot, which takes longer.
            let bytes = if is_last { end } else { end - offset } as u64;
            let can_wait_longer = self.allowance.can_grow();
            let sending =
                self.replicate(InstallSnapshot(chunk), RPCTypes::InstallSnapshot, bytes, option.hard_ttl());
            let reply = match sending.await {
                Err(RPCError::Timeout(_)) if can_wait_longer => continue,
                reply => reply?,
            };
            self.check_log(vote.leader_id)?;
            match reply {
                Ok(reply) if reply.vote > vote => return Ok(reply),
                Ok(reply) if is_last => {
                    let mark = DurableMark { vote: vote.leader_id, last: snapshot.meta.last_log_id };
                    self.acknowledged.record(NodeId(self.target), mark);
                    return Ok(reply);
                }
                Ok(_) => offset = end,
                Err(_) => return Err(unreachable("it has lost the earlier chunks").into()),
            }
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, _: RPCOption) -> Result<VoteReply, RaftCallError> {
        let candidacy = Candidacy { vote: rpc.vote, last_log_id: rpc.last_log_id };
        self.ask(RequestVote(candidacy), RPCTypes::Vote, VOTE_DEADLINE).await
    }

    fn backoff(&self) -> Option<openraft::network::Backoff> {
        let mut backoff = UNREACHABLE_BACKOFF;
        Some(openraft::network::Backoff::new(std::iter::repeat_with(move || backoff.next_delay())))
    }
}
