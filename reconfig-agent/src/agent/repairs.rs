//! Takes the steps of [`crate::decide::repair_order`] for a replica on this node.

use super::Agent;
use super::fencing::ReplicaTask;
use super::host::HostError;
use super::replica::LocalReplica;
use crate::decide::repair_order::{RepairContext, RepairStep, ReplicaFault, is_path_sound};
use crate::instance::{PostmasterState, StopMode};
use quorate_model::disk::replica_disk;
use quorate_model::{Database, Feature, Phase, ReplicaReport, RunState};
use std::time::Duration;
use tokio::time::Instant;

const STOP_DEADLINE: Duration = Duration::from_secs(10);

impl Agent {
    /// Observes the replica, and takes the step that is due. The reconciler then attaches or starts it again.
    pub(super) async fn repair(&self, replica: &LocalReplica, database: &Database) -> Result<(), HostError> {
        let Some(fault) = observe(replica) else { return Ok(()) };
        let context = self.repair_context(replica, database);
        let due = replica.state().repairs.due(&context);
        let Some(step) = due else { return Ok(()) };
        let _changing = replica.changing.lock().await;
        // The replica may have recovered, or been elected, during the wait for the lock.
        let is_current = replica.state().check_epoch(replica.id, database.epoch).is_ok();
        if !is_current || fault_of(replica) != Some(fault) {
            return Ok(());
        }
        let why = fault.describe();
        tracing::warn!(database = %replica.database, replica = %replica.id, why, ?step, "repairing a replica");
        replica.state().repairs.record(step);
        match step {
            RepairStep::Reconnect => replica.downstream.cut().await,
            RepairStep::Restart => {
                replica.instance.stop(StopMode::Immediate, STOP_DEADLINE).await?;
                replica.state().ended(why);
                interrupt(replica);
            }
            RepairStep::Rebuild => self.0.changed.notify_one(),
        }
        Ok(())
    }

    fn repair_context(&self, replica: &LocalReplica, database: &Database) -> RepairContext {
        let map = self.map();
        let follows = matches!(replica.state().next_task(replica.id, database), ReplicaTask::Follow(_));
        let is_member = database.members().contains(&replica.id);
        let has_other_voters = database.is_stable() && !is_member && !database.current.voters.is_empty();
        let verdicts = self.verdicts();
        let is_source_fit = database.primary_node().is_some_and(|node| verdicts.fault(node).is_none());
        let is_reached = map.supports(Feature::Verdicts) && self.has_sound_path(database);
        let is_electing = matches!(database.phase, Phase::Electing { .. } | Phase::QuorumLost { .. });
        let is_full = replica_disk(&self.0.host.disks()).is_some_and(|disk| disk.state.is_unwritable());
        RepairContext {
            has_tunnel: follows && !database.is_following(),
            is_member,
            has_sound_source: follows && has_other_voters && is_source_fit && is_reached,
            is_awaited: is_electing && database.current.primary == replica.id,
            cannot_start: is_full || map.missing_major(database.id, self.0.node).is_some(),
            is_overloaded: verdicts.is_overloaded,
            patience: self.patience(),
        }
    }

    /// Whether this node and the primary's reach each other.
    pub(super) fn has_sound_path(&self, database: &Database) -> bool {
        database.primary_node().is_none_or(|node| is_path_sound(&self.verdicts(), self.0.node, node))
    }

    pub(super) fn report_repairs(&self, replica: &LocalReplica, report: &mut ReplicaReport) {
        let is_starting = report.run == RunState::Starting && report.pid.is_some();
        let refuses = is_starting && replica.instance.fault() == Some(ReplicaFault::NoSessions);
        let state = replica.state();
        report.details.needs_rebuild = state.repairs.needs_rebuild(refuses) || state.has_given_up_rewinds();
        if report.run == RunState::Building {
            report.details.failed_sources = state.source_failures.failed_sources();
        }
    }
}

fn observe(replica: &LocalReplica) -> Option<ReplicaFault> {
    let process = replica.instance.process().borrow().clone();
    if !matches!(process, PostmasterState::Running { .. } | PostmasterState::Hung { .. }) {
        interrupt(replica);
        return None;
    }
    let fault = fault_of(replica);
    let mut state = replica.state();
    let gap = state.observed_at.replace(Instant::now()).map_or(Duration::ZERO, |at| at.elapsed());
    state.repairs.observe(fault, gap);
    fault
}

/// The time of a start says nothing about whether a repair has worked.
fn interrupt(replica: &LocalReplica) {
    replica.set_replay_fault(None);
    let mut state = replica.state();
    state.observed_at = None;
    state.repairs.interrupt();
}

fn fault_of(replica: &LocalReplica) -> Option<ReplicaFault> {
    let process = replica.instance.process().borrow().clone();
    let own = replica.instance.fault();
    let state = replica.state();
    match process {
        // A stop ends the waits for the quorum, so a fence must have held the gate first (safety:stable-reads).
        _ if state.leading.is_some() => None,
        PostmasterState::Hung { .. } => Some(ReplicaFault::NoAnswer),
        PostmasterState::Running { .. } if !state.is_failed() && !state.may_be_primary() => {
            own.or(state.replay_fault.and_then(ReplicaFault::of_replay))
        }
        _ => None,
    }
}
