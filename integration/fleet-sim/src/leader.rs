//! The daemon's coordinator on one thread, with the map that it leads. What it sends waits in an outbox.

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::{Command, CommandResult, NodeId, PartitionMap};
use quorate_reconfig_agent::coordinator::Coordinator;
use quorate_reconfig_agent::decide::Timers;
use quorate_reconfig_agent::map::{Leader, MapAccess, ProposeError};
use quorate_transport::{CallError, Handler, PeerNetwork, Service};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::runtime::NodeRuntime;

pub type QueuedCommand = (Command, oneshot::Sender<Result<CommandResult, ProposeError>>);

pub struct LeaderLinks {
    me: NodeId,
    pub map: watch::Sender<Arc<PartitionMap>>,
    pub calls: Mutex<Vec<(NodeId, Bytes, oneshot::Sender<Bytes>)>>,
    pub proposals: Mutex<Vec<QueuedCommand>>,
}

#[async_trait::async_trait]
impl MapAccess for LeaderLinks {
    /// Only agents ask, and those are modelled.
    async fn is_led_by(&self, _: quorate_model::NodeId) -> bool {
        true
    }

    fn watch(&self) -> watch::Receiver<Arc<PartitionMap>> {
        self.map.subscribe()
    }

    async fn propose(&self, command: Command) -> Result<CommandResult, ProposeError> {
        let (reply, outcome) = oneshot::channel();
        self.proposals.lock().push((command, reply));
        outcome.await.unwrap_or_else(|_| Err(ProposeError::Unavailable("the leader is lost".to_owned())))
    }
}

#[async_trait::async_trait]
impl PeerNetwork for LeaderLinks {
    fn me(&self) -> NodeId {
        self.me
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.map.borrow().nodes.keys().copied().collect()
    }

    async fn call(&self, to: NodeId, _: Service, body: Bytes, limit: Duration) -> Result<Bytes, CallError> {
        let (reply, answer) = oneshot::channel();
        self.calls.lock().push((to, body, reply));
        // A lost machine refuses nothing: the call waits for its deadline.
        let answer = async {
            match answer.await {
                Ok(body) => body,
                Err(_) => std::future::pending().await,
            }
        };
        tokio::time::timeout(limit, answer).await.map_err(|_| CallError::Timeout(limit))
    }

    fn register(&self, _: Service, _: Arc<dyn Handler>) {}

    fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        broadcast::channel(1).1
    }
}

pub struct LeaderProcess {
    pub runtime: NodeRuntime,
    pub coordinator: Coordinator,
    pub links: Arc<LeaderLinks>,
    leads: watch::Sender<Leader>,
}

impl LeaderProcess {
    pub fn start(me: NodeId, map: Arc<PartitionMap>, timers: Timers) -> std::io::Result<LeaderProcess> {
        let runtime = NodeRuntime::new()?;
        let (calls, proposals) = Default::default();
        let links = Arc::new(LeaderLinks { me, map: watch::Sender::new(map), calls, proposals });
        let (leads, leader) = watch::channel(Leader::default());
        let coordinator = {
            let _inside = runtime.handle().enter();
            Coordinator::start(me, timers, links.clone(), leader, links.clone(), CancellationToken::new())
        };
        Ok(LeaderProcess { runtime, coordinator, links, leads })
    }

    /// It has heard the ring's suspicions as a follower.
    pub fn lead(&self) {
        if !self.leads.borrow().is_me {
            self.runtime.step();
            self.leads.send_replace(Leader { node: Some(self.links.me), is_me: true, term: 1 });
        }
    }
}
