//! Sends orders to nodes and processes their replies.

use super::Actor;
use crate::coordinator::failpoint;
use crate::coordinator::inbox::{CoordinatorEvent, SentOrder};
use crate::coordinator::step_timer::StepTimer;
use crate::decide::{Order, OrderAction, OrderError, OrderKind, OrderReply};
use crate::protocol::ExecuteOrder;
use quorate_model::{Database, DatabaseId, NodeId, Phase};
use quorate_tasks::spawn_once;
use quorate_transport::{PeerNetwork, TypedCalls};
use std::sync::Arc;
use std::time::Duration;

impl Actor {
    pub(super) fn order(&mut self, database: &Database, order: Order) {
        let Some(node) = database.node_of(order.replica) else { return };
        let kind = order.action.kind();
        let mut deadline = deadline(&order.action) + Duration::from_millis(self.timers.patience());
        if let Some(progress) = self.progress.get_mut(&database.id) {
            progress.in_flight.insert((kind, order.replica));
            // A node that is up and has failed to answer may have a slow disk.
            if !self.nodes.down.contains_key(&node) {
                deadline *= 1 + progress.failures_of(kind, order.replica).min(3);
            }
        }
        if kind == OrderKind::Open && matches!(database.phase, Phase::Promoting { .. }) {
            self.lap(database.id, "lease");
        }
        if kind == OrderKind::Retire {
            self.laps.insert(database.id, StepTimer::begin(0, self.now_us()));
        }
        tracing::debug!(database = %database.id, replica = %order.replica, %node, order = kind.name(), "ordering");
        failpoint::hit(database.phase.name(), "before", kind.name());
        let (peers, inbox) = (self.peers.clone(), self.inbox.clone());
        let id = database.id;
        let given =
            SentOrder { kind, replica: order.replica, epoch: order.epoch, phase: database.phase.name() };
        spawn_once("coordinator.order", async move {
            let outcome = send_order(&peers, node, order, deadline).await;
            let _ = inbox.send(CoordinatorEvent::OrderFinished { database: id, sent: given, outcome }).await;
        });
    }

    pub(super) fn on_order_finished(
        &mut self,
        id: DatabaseId,
        given: SentOrder,
        outcome: Result<OrderReply, OrderError>,
        now: u64,
    ) {
        let SentOrder { kind, replica, epoch, phase } = given;
        // A patient switchover asks several times a second.
        if let Some(failure) = outcome.as_ref().err().filter(|_| kind != OrderKind::CheckTransactions) {
            tracing::info!(database = %id, %replica, order = kind.name(), %failure, "an order failed");
        }
        let retry = self.timers.retry;
        let Some(progress) = self.progress.get_mut(&id).filter(|p| p.term == epoch.term()) else {
            return;
        };
        let ok = outcome.is_ok();
        if ok {
            failpoint::hit(phase, "after", kind.name());
        }
        progress.on_reply(kind, replica, epoch, outcome, now, retry);
        match kind {
            // A failed attempt also counts towards the switchover's duration.
            OrderKind::Retire => self.lap(id, "retire"),
            OrderKind::Promote if ok => self.lap(id, "promote"),
            OrderKind::Barrier if ok => self.lap(id, "barrier"),
            OrderKind::Open if ok => self.lap(id, "open"),
            _ => {}
        }
    }
}

/// How long the coordinator waits for the reply.
fn deadline(what: &OrderAction) -> Duration {
    match what {
        OrderAction::Fence => Duration::from_millis(2_000),
        OrderAction::Open => Duration::from_secs(2),
        OrderAction::Attach { .. }
        | OrderAction::CheckTransactions { .. }
        | OrderAction::CheckHarmless { .. } => Duration::from_secs(5),
        OrderAction::Barrier { .. } => Duration::from_secs(6),
        OrderAction::Promote { .. } | OrderAction::Sleep => Duration::from_secs(20),
        OrderAction::Checkpoint => Duration::from_secs(30),
        OrderAction::PrepareSource => Duration::from_secs(120),
        OrderAction::Retire { drain_ms }
        | OrderAction::RetireIfDrained { drain_ms }
        | OrderAction::RetireIfHarmless { drain_ms } => Duration::from_millis(drain_ms + 20_000),
    }
}

async fn send_order(
    peers: &Arc<dyn PeerNetwork>,
    node: NodeId,
    order: Order,
    deadline: Duration,
) -> Result<OrderReply, OrderError> {
    let answer = peers.ask(node, ExecuteOrder(order), deadline).await;
    answer.map_err(|error| OrderError::Unreachable(error.to_string()))?
}
