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

    async fn call(&self, _: NodeId, _: Service, body: Bytes, _: Duration) -> Result<Bytes, CallError> {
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

#[tokio::test]
async fn a_follower_with_an_earlier_vote_gets_every_chunk() {
    let follower = Arc::new(Follower::default());
    let mut network = Network {
        peers: follower.clone(),
        replies: LastReplies::new(),
        acknowledged: Default::default(),
        contact: Arc::new(LeaderContact::new(watch::channel(Default::default()).1, Instant::now())),
    };
    let snapshot = MapSnapshot { meta: SnapshotMeta::default(), data: Arc::new(vec![7; 1_000_000]) };
    let vote = Vote::new_committed(2, 1);
    let option = RPCOption::new(Duration::from_secs(1));
    let mut link = network.new_client(2, &EmptyNode {}).await;
    let reply = link.full_snapshot(vote, snapshot.clone().into_raft(), std::future::pending(), option).await;
    assert_eq!(reply.unwrap().vote, vote);
    assert!(follower.installed.lock().take().unwrap().data == snapshot.data);
}
