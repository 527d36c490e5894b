//! The transfer of a snapshot to a follower that answers as release 0.9 does.

use crate::contact::LeaderContact;
use crate::network::Network;
use crate::replies::LastReplies;
use crate::snapshot::{MapSnapshot, PartialSnapshot, SnapshotMeta};
use crate::types::Vote;
use crate::wire::{RaftRequest, SnapshotReply};
use async_trait::async_trait;
use bytes::Bytes;
use openraft::EmptyNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::SnapshotResponse;
use parking_lot::Mutex;
use quorate_model::{ClusterId, NodeId};
use quorate_transport::{CallError, Handler, PeerNetwork, Service, decode};
use std::sync::Arc;
use tokio::sync::{broadcast, watch};
use tokio::time::{Duration, Instant};

/// Takes the leader's vote only with the last chunk.
#[derive(Default)]
struct Follower {
    partial: Mutex<PartialSnapshot>,
    /// Answers nothing in time.
    is_silent: bool,
    installed: Mutex<Option<MapSnapshot>>,
}

#[async_trait]
impl PeerNetwork for Follower {
    fn me(&self) -> NodeId {
        NodeId(1)
    }

    fn nodes(&self) -> Vec<NodeId> {
        vec![NodeId(1), NodeId(2)]
    }

    async fn call(&self, _: NodeId, _: Service, body: Bytes, limit: Duration) -> Result<Bytes, CallError> {
        if self.is_silent {
            tokio::time::sleep(limit).await;
            return Err(CallError::Timeout(limit));
        }
        let RaftRequest::Snapshot(chunk) = decode(&body).unwrap() else { panic!("no chunk") };
        let vote = if chunk.done { chunk.vote } else { Vote::new_committed(1, 3) };
        *self.installed.lock() = self.partial.lock().add(chunk).unwrap();
        let reply: SnapshotReply = Ok(SnapshotResponse::new(vote));
        Ok(postcard::to_vec(&reply).unwrap().into())
    }

    fn register(&self, _: Service, _: Arc<dyn Handler>) {}

    fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        broadcast::channel(1).1
    }

    fn join(&self, _: ClusterId) {}
}

fn vote() -> Vote {
    Vote::new_committed(2, 1)
}

fn snapshot() -> MapSnapshot {
    MapSnapshot { meta: SnapshotMeta::default(), data: Arc::new(vec![7; 1_000_000]) }
}

/// Returns the follower's vote, unless the transfer has failed.
async fn send_to(follower: Arc<Follower>) -> Option<Vote> {
    let mut network = Network {
        peers: follower,
        replies: LastReplies::new(),
        acknowledged: Default::default(),
        contact: Arc::new(LeaderContact::new(watch::channel(Default::default()).1, Instant::now())),
    };
    let option = RPCOption::new(Duration::from_secs(1));
    let mut link = network.new_client(2, &EmptyNode {}).await;
    let reply = link.full_snapshot(vote(), snapshot().into_raft(), std::future::pending(), option).await;
    reply.ok().map(|reply| reply.vote)
}

#[tokio::test]
async fn a_follower_with_an_earlier_vote_gets_every_chunk() {
    let follower = Arc::new(Follower::default());
    assert_eq!(send_to(follower.clone()).await, Some(vote()));
    assert!(follower.installed.lock().take().unwrap().data == snapshot().data);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_to_a_silent_follower_ends() {
    let sending = send_to(Arc::new(Follower { is_silent: true, ..Follower::default() }));
    assert_eq!(tokio::time::timeout(Duration::from_secs(3600), sending).await, Ok(None));
}
