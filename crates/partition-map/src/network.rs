//! Raft's requests to other nodes, over the transport.

use crate::contact::LeaderContact;
use crate::replies::LastReplies;
use crate::rollback::{Acknowledgements, DurableMark};
use crate::transfer::TransferAllowance;
use crate::types::{LeaderId, Types};
use crate::wire::{
    AppendEntries, AppendReply, InstallSnapshot, RaftRequest, RequestVote, VoteReply, encoded_bytes,
};
use openraft::EmptyNode;
use openraft::error::{
    Infallible, InstallSnapshotError, RPCError, RaftError, RemoteError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest};
use quorate_model::NodeId;
use quorate_tasks::Backoff;
use quorate_transport::{CallError, PeerNetwork, Request, TypedCalls};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Pauses between requests to an unreachable node. They are short because the leader must reach a returning
/// follower before that starts an election.
const UNREACHABLE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(100));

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

type RaftCallError<E = Infallible> = RPCError<u64, EmptyNode, RaftError<u64, E>>;

impl RaftLink {
    /// openraft must not see replies from a log that was rolled back: it panics with debug assertions, and without them
    /// goes on counting entries that the node has lost.
    fn check_log(&self, leader: LeaderId) -> Result<(), Unreachable> {
        if self.acknowledged.rolled_back(leader).contains(&NodeId(self.target)) {
            return Err(Unreachable::new(&std::io::Error::other("its log was rolled back")));
        }
        Ok(())
    }

    /// Sends a leader's request, which carries so many `bytes` of entries or of a snapshot.
    async fn replicate<R, E>(
        &mut self,
        request: R,
        action: RPCTypes,
        bytes: u64,
        deadline: Duration,
    ) -> Result<R::Reply, RaftCallError<E>>
    where
        R: Request<Protocol = RaftRequest>,
        E: std::error::Error,
    {
        let begun = Instant::now();
        if self.contact.is_silent(begun) {
            let reason = std::io::Error::other("this node makes way for another leader");
            return Err(RPCError::Unreachable(Unreachable::new(&reason)));
        }
        if bytes == 0 {
            return self.ask(request, action, deadline).await;
        }
        let outcome = self.ask::<R, E>(request, action, deadline + self.allowance.time_for(bytes)).await;
        match &outcome {
            Ok(_) => self.allowance.record_reply(bytes, begun.elapsed().saturating_sub(deadline)),
            Err(RPCError::Timeout(_)) => self.allowance.record_timeout(),
            Err(_) => {}
        }
        outcome
    }

    async fn ask<R, E>(
        &self,
        request: R,
        action: RPCTypes,
        deadline: Duration,
    ) -> Result<R::Reply, RaftCallError<E>>
    where
        R: Request<Protocol = RaftRequest>,
        E: std::error::Error,
    {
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

impl RaftNetwork<Types> for RaftLink {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendReply, RaftCallError> {
        let (node, vote) = (NodeId(self.target), rpc.vote.leader_id);
        let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
        // Read before sending: requests run concurrently, so a later acknowledgement proves nothing about this one.
        let before = self.acknowledged.of(node);
        let must_match = before.vote == vote && rpc.prev_log_id <= before.last;
        let bytes = rpc.entries.iter().map(encoded_bytes).sum::<usize>() as u64;
        let reply =
            self.replicate(AppendEntries(rpc), RPCTypes::AppendEntries, bytes, option.hard_ttl()).await?;
        match reply {
            AppendReply::Success => self.acknowledged.record(node, DurableMark { vote, last }),
            AppendReply::Conflict if must_match => self.acknowledged.mark_rolled_back(node, vote),
            _ => {}
        }
        self.check_log(vote)?;
        Ok(reply)
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RaftCallError<InstallSnapshotError>> {
        let (vote, last, done) = (rpc.vote.leader_id, rpc.meta.last_log_id, rpc.done);
        // The last reply waits until the whole snapshot is stored, and a timeout then would restart the transfer.
        let bytes = rpc.data.len() as u64 + if done { rpc.offset } else { 0 };
        let reply =
            self.replicate(InstallSnapshot(rpc), RPCTypes::InstallSnapshot, bytes, option.hard_ttl()).await?;
        self.check_log(vote)?;
        if done && reply.as_ref().is_ok_and(|reply| reply.vote.leader_id == vote) {
            self.acknowledged.record(NodeId(self.target), DurableMark { vote, last });
        }
        reply.map_err(|error| RemoteError::new(self.target, RaftError::APIError(error)).into())
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, _: RPCOption) -> Result<VoteReply, RaftCallError> {
        self.ask(RequestVote(rpc), RPCTypes::Vote, crate::runtime::VOTE_DEADLINE).await
    }

    fn backoff(&self) -> openraft::network::Backoff {
        let mut backoff = UNREACHABLE_BACKOFF;
        openraft::network::Backoff::new(std::iter::repeat_with(move || backoff.next_delay()))
    }
}
