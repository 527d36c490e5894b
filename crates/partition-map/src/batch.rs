//! Batches proposals. Those that arrive while an entry is written and replicated share the next entry, so a
//! burst costs few flushes and a single proposal is not delayed.

use crate::store::Raft;
use crate::types::{MapProposal, ProposalResult, Proposals};
use crate::wire::encoded_bytes;
use openraft::errors::{ClientWriteError, RaftError};
use quorate_tasks::{begin_run, once};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

const QUEUE_PROPOSALS: usize = 1024;
/// Proposals of one entry.
const BATCH_PROPOSALS: usize = 128;
/// An entry of this size takes no further proposal, because it is replicated in one piece.
const BATCH_BYTES: usize = 1024 * 1024;
/// One entry is replicated while the next is written.
const ENTRIES_IN_FLIGHT: usize = 2;
/// A leader that cannot reach a quorum would hold its proposals forever.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) enum Submitted {
    Outcome(ProposalResult),
    NotLeader(Option<u64>),
    /// The proposal may still be applied.
    Uncertain,
}

struct QueuedProposal {
    proposal: MapProposal,
    reply: oneshot::Sender<Submitted>,
}

#[derive(Clone)]
pub(crate) struct Batcher(mpsc::Sender<QueuedProposal>);

impl Batcher {
    /// The batcher, and the task that it needs.
    pub(crate) fn new(raft: Raft) -> (Batcher, impl Future<Output = ()> + Send + 'static) {
        let (sender, queue) = mpsc::channel(QUEUE_PROPOSALS);
        (Batcher(sender), run(raft, queue))
    }

    pub(crate) async fn submit(&self, proposal: MapProposal) -> Submitted {
        let (reply, submitted) = oneshot::channel();
        if self.0.send(QueuedProposal { proposal, reply }).await.is_err() {
            return Submitted::NotLeader(None);
        }
        submitted.await.unwrap_or(Submitted::Uncertain)
    }
}

async fn run(raft: Raft, mut queue: mpsc::Receiver<QueuedProposal>) {
    let mut in_flight = tokio::task::JoinSet::new();
    loop {
        while in_flight.len() >= ENTRIES_IN_FLIGHT {
            in_flight.join_next().await;
        }
        let Some(first) = queue.recv().await else { return };
        let mut bytes = encoded_bytes(&first.proposal);
        let mut batch = vec![first];
        while batch.len() < BATCH_PROPOSALS && bytes < BATCH_BYTES {
            let Ok(next) = queue.try_recv() else { break };
            bytes += encoded_bytes(&next.proposal);
            batch.push(next);
        }
        let run = begin_run();
        let writing = write(raft.clone(), batch);
        in_flight.spawn(once("map.batch_proposals", async move {
            writing.await;
            drop(run);
        }));
    }
}

async fn write(raft: Raft, batch: Vec<QueuedProposal>) {
    let (proposals, replies): (Vec<_>, Vec<_>) = batch.into_iter().map(|w| (w.proposal, w.reply)).unzip();
    let submitted = match timeout(COMMIT_TIMEOUT, raft.client_write(Proposals(proposals))).await {
        Ok(Ok(response)) => {
            for (reply, outcome) in replies.into_iter().zip(response.data.0) {
                // The caller may have been cancelled.
                let _ = reply.send(Submitted::Outcome(outcome));
            }
            return;
        }
        Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
            Submitted::NotLeader(forward.leader_id)
        }
        Ok(Err(_)) | Err(_) => Submitted::Uncertain,
    };
    for reply in replies {
        let _ = reply.send(submitted.clone());
    }
}
