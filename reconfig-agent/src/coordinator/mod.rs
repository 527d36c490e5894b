//! The coordinator: carries out the decisions of [`crate::decide`] on the node that leads the partition map.
//!
//! One actor serves all databases. It receives reports, suspicions from the ring and replies to its orders,
//! then runs `decide::next` for each database and dispatches the result. Everything that a successor needs is
//! in the map.

mod actor;
pub mod failpoint;
mod nodes;
mod record;
mod refusals;
pub mod rollout;
mod steps;

use crate::decide::{Failure, OrderKind, Reply, Timers};
use crate::map::{Leader, Map, ProposeError};
use quorate_model::{
    Applied, DatabaseId, DiskState, Epoch, NodeId, OperationId, PartitionMap, ReplicaId, ReplicaReport,
};
use quorate_transport::PeerNetwork;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The capacity of the actor's inbox. Excess reports and suspicions are dropped; they are sent periodically.
const QUEUE: usize = 4096;

/// A cheap handle to the actor.
#[derive(Clone)]
pub struct Coordinator {
    inbox: mpsc::Sender<Event>,
    down: Arc<Mutex<std::collections::BTreeSet<NodeId>>>,
}

/// What the actor needs to interpret the reply to an order.
struct Given {
    kind: OrderKind,
    replica: ReplicaId,
    epoch: Epoch,
    /// The database's phase when the order was sent. It may change before the reply arrives.
    phase: &'static str,
}

/// The actor's input.
enum Event {
    Reports {
        from: NodeId,
        reports: Vec<ReplicaReport>,
    },
    Suspect {
        node: NodeId,
        reporter: NodeId,
        silent_ms: u64,
    },
    Alive {
        node: NodeId,
    },
    /// The result of pinging a suspect.
    Checked {
        node: NodeId,
        reporter: NodeId,
        silent_ms: u64,
        answered: bool,
    },
    /// Nodes with unhealthy disks.
    Disks(BTreeMap<NodeId, DiskState>),
    Obeyed {
        database: DatabaseId,
        given: Given,
        outcome: Result<Reply, Failure>,
    },
    Proposed {
        database: DatabaseId,
        version: u64,
        proposal: actor::Proposal,
        point: actor::Point,
        outcome: Result<Applied, ProposeError>,
    },
    Claimed {
        operation: OperationId,
        point: actor::Point,
        outcome: Result<Applied, ProposeError>,
    },
    /// An operator suspects a node, even if it responds.
    Doubt {
        node: NodeId,
        reporter: NodeId,
    },
}

impl Coordinator {
    pub fn start(
        me: NodeId,
        timers: Timers,
        map: Arc<dyn Map>,
        leader: watch::Receiver<Leader>,
        peers: Arc<dyn PeerNetwork>,
        stop: CancellationToken,
    ) -> Coordinator {
        let (inbox, events) = mpsc::channel(QUEUE);
        let down = Arc::default();
        let coordinator = Coordinator { inbox: inbox.clone(), down: Arc::clone(&down) };
        let actor = actor::Actor::new(me, timers, map, leader, peers, inbox, down);
        tokio::spawn(actor.run(events, stop));
        coordinator
    }

    fn send(&self, event: Event) {
        if self.inbox.try_send(event).is_err() {
            tracing::debug!("the coordinator's queue is full; the event will be repeated");
        }
    }

    /// A node's report of its replicas.
    pub fn hear(&self, from: NodeId, reports: Vec<ReplicaReport>) {
        self.send(Event::Reports { from, reports });
    }

    /// A ring neighbour has received nothing from `node` for `silent_ms`.
    pub fn suspect(&self, node: NodeId, reporter: NodeId, silent_ms: u64) {
        self.send(Event::Suspect { node, reporter, silent_ms });
    }

    /// An operator suspects `node`. If it does not respond, it is marked down; otherwise its primaries are
    /// fenced and re-elected.
    pub fn doubt(&self, node: NodeId, reporter: NodeId) {
        self.send(Event::Suspect { node, reporter, silent_ms: 0 });
        self.send(Event::Doubt { node, reporter });
    }

    /// The ring received a packet from a suspect.
    pub fn alive(&self, node: NodeId) {
        self.send(Event::Alive { node });
    }

    /// Nodes that this coordinator considers down.
    pub fn down(&self) -> std::collections::BTreeSet<NodeId> {
        self.down.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Whether the database has a version after `version`, or no longer exists.
fn is_past(map: &PartitionMap, database: DatabaseId, version: u64) -> bool {
    map.databases.get(&database).is_none_or(|d| d.version > version)
}
