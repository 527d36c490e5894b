//! Turns a decision into an order or a proposal, unless it has to wait.

use super::Actor;
use super::proposals::failpoint_name;
use crate::coordinator::inbox::{FailpointSite, PendingProposal};
use crate::decide::{self, Decision};
use quorate_clock::unix_ms;
use quorate_model::settings::REBUILDS_PER_NODE;
use quorate_model::sleep::WakeCause;
use quorate_model::{Command, Database, DatabaseChange, OperationId, PartitionMap, Phase};
use quorate_tasks::spawn_once;

impl Actor {
    pub(super) fn dispatch(&mut self, map: &PartitionMap, database: &Database, act: Decision) {
        if self.before_failpoint.as_ref().is_some_and(|proposal| !proposal.is_finished()) {
            return;
        }
        let word = |id: OperationId| map.operations.get(&id).map_or("operation", |o| o.kind.failpoint_name());
        let now_ms = unix_ms();
        if let Decision::Claim { operation, attempt } = act {
            self.claim(operation, attempt, FailpointSite { scope: word(operation), step: "claim" });
            return;
        }
        if self.proposing.contains_key(&database.id) {
            return;
        }
        if let Decision::Propose { change, .. } | Decision::Advance { change: Some(change), .. } = &act
            && self.refusals.is_paused(database, change, self.now_ms())
        {
            return;
        }
        if let Decision::Propose { change: DatabaseChange::Wake { cause, .. }, .. } = &act {
            let per_node =
                map.integer_setting(quorate_model::SettingOwner::Cluster, &REBUILDS_PER_NODE) as usize;
            let has_turn = *cause == WakeCause::Order
                || self.wakes.admit(database.id, per_node * map.nodes.len(), self.now_ms());
            if !has_turn {
                return;
            }
            if map.node_without_room(database).is_some() {
                // Neither routine nor an archive that fails takes memory from the databases that are awake.
                let now_ms = quorate_clock::unix_ms();
                let is_urgent = map
                    .pending_work(database, now_ms)
                    .map_or(*cause == WakeCause::Repair, |(cause, _)| cause == WakeCause::Order);
                if let Some(refusal) = map.wake(database, *cause, now_ms).filter(|_| is_urgent) {
                    let map = self.map.clone();
                    spawn_once("coordinator.propose", async move { map.propose(refusal).await });
                }
                return;
            }
        }
        match act {
            Decision::Order(order) => self.order(database, order),
            Decision::Elect(_) | Decision::Claim { .. } => {}
            Decision::Propose { change, note } => {
                if matches!(change, DatabaseChange::Promote { .. }) {
                    self.lap(database.id, "fence");
                }
                if let (DatabaseChange::Stabilize { .. }, Phase::Promoting { .. }) =
                    (&change, &database.phase)
                {
                    let is_same =
                        self.progress.get(&database.id).is_some_and(decide::failover::is_reelection);
                    self.elections.end(database.id, !is_same);
                }
                tracing::debug!(database = %database.id, ?change, "proposing");
                let point = FailpointSite { scope: database.phase.name(), step: failpoint_name(&change) };
                let command = Command::Reconfigure {
                    database: database.id,
                    version: database.version,
                    change: change.clone(),
                };
                let event = self.event(map, database, note);
                self.propose(database, command, PendingProposal::Change(change, event), point);
            }
            Decision::Advance { operation, attempt, step, change, note } => {
                if change.is_none() && !self.note_advance(operation, &step) {
                    return;
                }
                let point = FailpointSite { scope: word(operation), step: step.failpoint_name() };
                tracing::info!(database = %database.id, %operation, attempt, %step, "operation");
                let with = change.clone().map(|change| (database.version, change));
                let command = Command::Advance { operation, attempt, step, change: with, now_ms };
                match change {
                    Some(change) => {
                        let event = self.event(map, database, note);
                        self.propose(database, command, PendingProposal::Change(change, event), point);
                    }
                    None => self.spawn_progress(command, point),
                }
            }
            Decision::Abort { operation, attempt, because } => {
                tracing::warn!(database = %database.id, %operation, because, "giving an operation up");
                let command = Command::CancelOperation {
                    operation,
                    attempt: Some(attempt),
                    because: Some(because),
                    now_ms,
                };
                let point = FailpointSite { scope: word(operation), step: "give_up" };
                self.propose(database, command, PendingProposal::Operation(None), point);
            }
            Decision::EndOperation { operation, attempt, state, note } => {
                tracing::info!(database = %database.id, %operation, ?state, "operation ends");
                let command = Command::EndOperation { operation, attempt, state, now_ms };
                let point = FailpointSite { scope: word(operation), step: "end" };
                let event = self.event(map, database, note);
                self.propose(database, command, PendingProposal::Operation(event), point);
            }
        }
    }
}
