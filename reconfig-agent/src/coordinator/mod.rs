//! The coordinator: carries out the decisions of [`crate::decide`] on the node that leads the partition map.
//!
//! One actor serves all databases. It receives reports, suspicions from the ring and replies to its orders,
//! then runs `decide::next` for each database on its agenda and dispatches the result. Everything that a successor needs is
//! in the map.

mod actor;
mod agenda;
mod election_pacing;
pub mod failpoint;
mod inbox;
mod move_pacing;
mod nodes;
mod refusals;
mod report_book;
pub mod rollout;
mod step_timer;
mod wake_pacing;

use crate::decide::Timers;
use crate::map::{Leader, MapAccess};
use inbox::CoordinatorEvent;
use parking_lot::Mutex;
use quorate_model::{NodeId, NodeVerdicts, ReplicaReport};
use quorate_tasks::Task;
use quorate_transport::PeerNetwork;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// The capacity of the actor's inbox. Excess reports are dropped; they are sent periodically.
const QUEUE: usize = 4096;

/// A cheap handle to the actor.
#[derive(Clone)]
pub struct Coordinator {
    inbox: mpsc::Sender<CoordinatorEvent>,
    down: Arc<Mutex<BTreeSet<NodeId>>>,
    report_changes: watch::Receiver<()>,
    verdicts: watch::Sender<Arc<NodeVerdicts>>,
}

impl Coordinator {
    pub fn start(
        me: NodeId,
        timers: Timers,
        map: Arc<dyn MapAccess>,
        leader: watch::Receiver<Leader>,
        peers: Arc<dyn PeerNetwork>,
        stop: CancellationToken,
    ) -> Coordinator {
        let (inbox, events) = mpsc::channel(QUEUE);
        let down = Arc::default();
        let actor = actor::Actor::new(me, timers, map, leader, peers, inbox.clone(), Arc::clone(&down));
        let (verdicts, verdict_changes) = watch::channel(Arc::default());
        let coordinator = Coordinator { inbox, down, report_changes: actor.report_changes(), verdicts };
        Task::new("coordinator.decide")
            .woken_by("report")
            .woken_by("map")
            .woken_by("leadership")
            .woken_by("timer")
            .until(&stop)
            .critical(actor.run(events, verdict_changes))
            .spawn();
        coordinator
    }

    pub(crate) fn report_changes(&self) -> watch::Receiver<()> {
        self.report_changes.clone()
    }

    fn send(&self, event: CoordinatorEvent) {
        if self.inbox.try_send(event).is_err() {
            tracing::debug!("the coordinator's queue is full; the event will be repeated");
        }
    }

    /// A node's report of its replicas. It waits for room, or a flood of replies to orders would keep all reports out.
    pub async fn submit_reports(&self, from: NodeId, reports: Vec<ReplicaReport>) {
        let _ = self.inbox.send(CoordinatorEvent::Reports { from, reports, are_all: true }).await;
    }

    /// A node's report of those replicas whose state has changed.
    pub async fn submit_news(&self, from: NodeId, reports: Vec<ReplicaReport>) {
        let _ = self.inbox.send(CoordinatorEvent::Reports { from, reports, are_all: false }).await;
    }

    /// A ring neighbour has received nothing from `node` for `silent_ms`. Waits for room in the inbox, because
    /// the ring says so only once.
    pub async fn suspect(&self, node: NodeId, reporter: NodeId, silent_ms: u64) {
        // Fails only if the actor has stopped.
        let _ = self.inbox.send(CoordinatorEvent::Suspect { node, reporter, silent_ms }).await;
    }

    /// An operator suspects `node`. If it does not respond, it is marked down; otherwise its primaries are
    /// fenced and re-elected.
    pub fn force_suspicion(&self, node: NodeId, reporter: NodeId) {
        self.send(CoordinatorEvent::Suspect { node, reporter, silent_ms: 0 });
        self.send(CoordinatorEvent::ForcedSuspicion { node, reporter });
    }

    /// The ring received a packet from a suspect.
    pub fn alive(&self, node: NodeId) {
        self.send(CoordinatorEvent::Alive { node });
    }

    /// Replaces the verdicts. The leader acts on them at its next tick.
    pub fn set_verdicts(&self, verdicts: Arc<NodeVerdicts>) {
        self.verdicts.send_replace(verdicts);
    }

    pub fn verdicts(&self) -> Arc<NodeVerdicts> {
        self.verdicts.borrow().clone()
    }

    /// Nodes that this coordinator considers down.
    pub fn down(&self) -> BTreeSet<NodeId> {
        self.down.lock().clone()
    }
}
