//! Sends proposals to the map and processes their results.

use super::{Actor, Proposing};
use crate::coordinator::failpoint;
use crate::coordinator::inbox::{CoordinatorEvent, FailpointSite, PendingProposal};
use crate::coordinator::step_timer::StepTimer;
use crate::decide::{OperationClaim, TermProgress, Trigger};
use crate::map::ProposeError;
use quorate_clock::unix_ms;
use quorate_model::{
    Command, CommandError, CommandResult, Database, DatabaseChange, DatabaseId, OperationId, OperationStep,
};
use quorate_tasks::spawn_once;

/// A step that the map does not show by then is proposed again.
const ADVANCE_AGAIN_MS: u64 = 500;

impl Actor {
    pub(super) fn claim(&mut self, operation: OperationId, attempt: u32, point: FailpointSite) {
        if !self.claiming.insert(operation) {
            return;
        }
        failpoint::hit(point.scope, "before", point.step);
        let (map, inbox) = (self.map.clone(), self.inbox.clone());
        let command = Command::Claim { operation, attempt, owner: self.me, now_ms: unix_ms() };
        spawn_once("coordinator.propose", async move {
            let outcome = map.propose(command).await;
            let _ = inbox.send(CoordinatorEvent::Claimed { operation, point, outcome }).await;
        });
    }

    pub(super) fn claimed(
        &mut self,
        operation: OperationId,
        point: FailpointSite,
        outcome: Result<CommandResult, ProposeError>,
    ) {
        self.claiming.remove(&operation);
        match outcome {
            Ok(CommandResult::Attempt(attempt)) => {
                tracing::info!(%operation, attempt, "taken over");
                failpoint::hit(point.scope, "after", point.step);
                self.claims.insert(operation, OperationClaim { attempt, since_ms: self.now_ms() });
                let map = self.watch.borrow().clone();
                self.claims.retain(|id, _| map.operations.get(id).is_none_or(|o| !o.state.is_over()));
                if let Some(progress) =
                    map.operations.get(&operation).and_then(|o| self.progress.get_mut(&o.database))
                {
                    progress.forget_transaction_checks();
                }
            }
            Ok(other) => tracing::warn!(%operation, ?other, "unexpected result of a claim"),
            Err(error) => tracing::info!(%operation, %error, "an operation was not taken over"),
        }
    }

    /// False if the step was just proposed. Every pass decides it anew until the map has it, and each would be an entry.
    pub(super) fn note_advance(&mut self, operation: OperationId, step: &OperationStep) -> bool {
        let now_ms = self.now_ms();
        self.advancing.retain(|_, (_, at_ms)| now_ms < *at_ms + ADVANCE_AGAIN_MS);
        let is_new = self.advancing.get(&operation).is_none_or(|(proposed, _)| proposed != step);
        if is_new {
            self.advancing.insert(operation, (step.clone(), now_ms));
        }
        is_new
    }

    pub(super) fn spawn_progress(&mut self, command: Command, point: FailpointSite) {
        failpoint::hit(point.scope, "before", point.step);
        let map = self.map.clone();
        let proposal = spawn_once("coordinator.propose", async move {
            match map.propose(command).await {
                Ok(_) => failpoint::hit(point.scope, "after", point.step),
                Err(error) => tracing::debug!(%error, "an operation's step was not recorded"),
            }
        });
        self.before_failpoint = failpoint::is_set(point.scope, "after", point.step).then_some(proposal);
    }

    pub(super) fn propose(
        &mut self,
        database: &Database,
        command: Command,
        proposal: PendingProposal,
        point: FailpointSite,
    ) {
        failpoint::hit(point.scope, "before", point.step);
        self.proposing.insert(database.id, Proposing { version: database.version, ended: false });
        let (map, inbox) = (self.map.clone(), self.inbox.clone());
        let (database, version) = (database.id, database.version);
        let command = proposal.with_event(command);
        spawn_once("coordinator.propose", async move {
            let outcome = map.propose(command).await;
            let _ =
                inbox.send(CoordinatorEvent::Proposed { database, version, proposal, point, outcome }).await;
        });
    }

    pub(super) fn proposed(
        &mut self,
        id: DatabaseId,
        version: u64,
        proposal: PendingProposal,
        point: FailpointSite,
        outcome: Result<CommandResult, ProposeError>,
    ) {
        match &outcome {
            Ok(_) => {
                failpoint::hit(point.scope, "after", point.step);
                if let Some(p) = self.proposing.get_mut(&id).filter(|p| p.version == version) {
                    p.ended = true;
                }
            }
            Err(error) => {
                self.proposing.remove(&id);
                tracing::info!(database = %id, %error, "a proposal was not accepted; deciding again");
                if let (ProposeError::Refused(refusal), PendingProposal::Change(change, _)) =
                    (error, proposal)
                    && !matches!(refusal, CommandError::Stale { .. })
                {
                    self.refusals.add(id, version, change, self.now_ms());
                }
                return;
            }
        }
        let map = self.watch.borrow().clone();
        // Only a switchover that nobody ordered comes with an event.
        let is_move = match &proposal {
            PendingProposal::Elect(trigger) => trigger.is_eviction(),
            other => matches!(other, PendingProposal::Change(DatabaseChange::Switch { .. }, Some(_))),
        };
        if is_move {
            let now_ms = self.now_ms();
            self.moves.record(id, now_ms);
        }
        match proposal {
            PendingProposal::Elect(trigger) => {
                self.lap(id, "record");
                if let Some(database) = map.databases.get(&id) {
                    let mut progress = TermProgress::new(database.epoch.term());
                    progress.trigger = Some(trigger);
                    self.progress.insert(id, progress);
                }
            }
            PendingProposal::Change(change, event) => {
                if matches!(change, DatabaseChange::Promote { .. }) {
                    self.lap(id, "record");
                }
                if let (DatabaseChange::Recover { survivor, .. }, Some(database)) =
                    (&change, map.databases.get(&id))
                {
                    self.laps.insert(id, StepTimer::begin(0, self.now_us()));
                    let mut progress = TermProgress::new(database.epoch.term());
                    progress.trigger = Some(Trigger::new("forced recovery".to_owned(), self.me, *survivor));
                    self.progress.insert(id, progress);
                }
                self.recorded(&map, id, Some(&change), event);
            }
            PendingProposal::Operation(event) => self.recorded(&map, id, None, event),
        }
    }
}

/// The name of a change in failpoints.
pub(super) fn failpoint_name(change: &DatabaseChange) -> &'static str {
    match change {
        DatabaseChange::AllocateReplica { .. } => "record_allocate",
        DatabaseChange::DropReplica { .. } => "record_drop_replica",
        DatabaseChange::MarkReplica { .. } => "record_mark",
        DatabaseChange::Join { .. } => "record_join",
        DatabaseChange::Stabilize { .. } => "record_stabilize",
        DatabaseChange::Elect { .. } => "record_elect",
        DatabaseChange::Promote { .. } => "record_promote",
        DatabaseChange::LoseQuorum { .. } => "record_lose_quorum",
        DatabaseChange::Switch { .. } => "record_switch",
        DatabaseChange::Recover { .. } => "record_recover",
        DatabaseChange::HandOver { .. } => "record_hand_over",
        DatabaseChange::Remove => "record_remove",
        DatabaseChange::Relocate { .. } => "record_relocate",
        DatabaseChange::Sleep { .. } => "record_sleep",
        DatabaseChange::Wake { .. } => "record_wake",
    }
}
