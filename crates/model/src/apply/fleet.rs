//! The commands of drains and rebalancing.

use crate::fleet::MAX_PLAN_STEPS;
use crate::{
    CommandError, CommandResult, Database, DatabaseId, Drain, DrainGoal, FleetCommand, NodeId, OperationId,
    OperationKind, PartitionMap, PlanStep, ReplicaState, StepAction, StepReason, SwitchoverOptions,
};
use std::collections::BTreeMap;

type Applied = Result<CommandResult, CommandError>;

impl PartitionMap {
    pub(super) fn apply_fleet(&mut self, command: FleetCommand) -> Applied {
        match command {
            FleetCommand::BeginDrain { node, goal, until_ms, checked_beside } => {
                self.begin_drain(node, goal, until_ms, &checked_beside)?;
            }
            FleetCommand::EndDrain { node, lapsed_ms, now_ms } => self.end_drain(node, lapsed_ms, now_ms)?,
            FleetCommand::BeginPlan(_) if !self.fleet.plan.is_empty() => {
                let pending = self.fleet.plan.len();
                return Err(CommandError::WrongPhase(format!("{pending} steps of another plan are pending")));
            }
            FleetCommand::BeginPlan(steps) if steps.len() > MAX_PLAN_STEPS => {
                return Err(CommandError::LimitReached(format!("a plan has at most {MAX_PLAN_STEPS} steps")));
            }
            FleetCommand::BeginPlan(steps) => self.fleet.plan = steps,
            FleetCommand::CancelPlan => self.fleet.plan = Vec::new(),
            FleetCommand::TakeStep { step, now_ms, rest_until_ms } => {
                let position = self.position_in_plan(step)?;
                let begun = self.begin_step(step, now_ms)?;
                self.fleet.plan.remove(position);
                self.fleet.resting.retain(|_, until_ms| *until_ms > now_ms);
                if step.reason != StepReason::Undrain {
                    self.fleet.resting.insert(step.database, rest_until_ms);
                }
                return Ok(begun);
            }
            FleetCommand::SkipStep(step) => {
                let position = self.position_in_plan(step)?;
                self.fleet.plan.remove(position);
            }
            FleetCommand::Evacuate { step, now_ms } => {
                self.drain(step.from)?;
                return self.begin_step(step, now_ms);
            }
        }
        Ok(CommandResult::Done)
    }

    fn drain(&self, node: NodeId) -> Result<&Drain, CommandError> {
        let drain = self.fleet.drains.get(&node);
        drain.ok_or_else(|| CommandError::WrongPhase(format!("{} is not drained", self.name_of(node))))
    }

    fn position_in_plan(&self, step: PlanStep) -> Result<usize, CommandError> {
        let position = self.fleet.plan.iter().position(|pending| *pending == step);
        position.ok_or_else(|| CommandError::WrongPhase("the step is no longer in the plan".to_owned()))
    }

    fn begin_step(&mut self, step: PlanStep, now_ms: u64) -> Applied {
        match step.action {
            StepAction::Swap if step.reason == StepReason::Return => {
                let options = SwitchoverOptions { wait_ms: 0, never_aborts: true, is_harmless: true };
                self.begin_patient_switchover(step.database, Some(step.to), options, now_ms)
            }
            StepAction::Swap => self.begin_switchover(step.database, Some(step.to), now_ms),
            StepAction::Move => self.begin_move(step.database, step.from, step.to, now_ms),
        }
    }

    /// Why `node` may not stop beside the nodes that are drained for a restart: one update domain at a time, and one
    /// copy of a database.
    pub fn restart_conflict(&self, node: NodeId) -> Option<String> {
        let domain = |node| self.nodes.get(&node).map_or("", |record| record.update_domain.as_str());
        let mut others =
            self.fleet.drains.iter().filter(|(id, d)| **id != node && d.goal == DrainGoal::Restart);
        others.find_map(|(&other, _)| {
            let drained = format!("{} is drained for a restart until it is undrained", self.name_of(other));
            if domain(other) != domain(node) {
                return Some(format!("{drained}, and is in another update domain"));
            }
            let mut databases = self.databases.on_node(node);
            let shared =
                databases.find(|d| [node, other].iter().all(|n| d.replicas_on(*n).next().is_some()))?;
            Some(format!("{drained}, and has a copy of {} too", self.full_name(shared)))
        })
    }

    fn begin_drain(
        &mut self,
        node: NodeId,
        goal: DrainGoal,
        until_ms: u64,
        checked_beside: &[NodeId],
    ) -> Result<(), CommandError> {
        if !self.nodes.contains_key(&node) {
            return Err(CommandError::NoSuchNode(node.to_string()));
        }
        if self.is_leaving(node) {
            return Err(CommandError::WrongPhase(format!("{} is being removed", self.name_of(node))));
        }
        // Two orders may have been checked at the same time.
        let is_unchecked = |other: &&NodeId| {
            **other != node
                && self.drain_goal(**other) == Some(DrainGoal::Restart)
                && !checked_beside.contains(other)
        };
        let unchecked = self.fleet.drains.keys().find(is_unchecked);
        let unchecked = unchecked.map(|other| format!("{} was drained meanwhile", self.name_of(*other)));
        if let Some(conflict) =
            self.restart_conflict(node).or(unchecked).filter(|_| goal == DrainGoal::Restart)
        {
            return Err(CommandError::Unsafe(conflict));
        }
        let primaries = match self.fleet.drains.remove(&node) {
            Some(earlier) => earlier.primaries,
            None => {
                // A primary that is away for another drain belongs where it will return to.
                let returning = self.fleet.plan.iter().filter(|step| step.reason == StepReason::Undrain);
                let away =
                    self.fleet.drains.iter().flat_map(|(home, d)| d.primaries.iter().map(|id| (*id, *home)));
                let homes: BTreeMap<DatabaseId, NodeId> =
                    returning.map(|step| (step.database, step.to)).chain(away).collect();
                let is_home = |d: &&Database| homes.get(&d.id).copied().or(d.primary_node()) == Some(node);
                self.databases.on_node(node).filter(is_home).map(|database| database.id).collect()
            }
        };
        self.fleet
            .plan
            .retain(|step| step.to != node && (step.from != node || step.reason == StepReason::Undrain));
        self.fleet.drains.insert(node, Drain { goal, until_ms, primaries });
        Ok(())
    }

    fn end_drain(&mut self, node: NodeId, lapsed_ms: Option<u64>, now_ms: u64) -> Result<(), CommandError> {
        let Drain { goal, until_ms, primaries } = self.drain(node)?.clone();
        if lapsed_ms.is_some_and(|lapsed_ms| lapsed_ms != until_ms) {
            return Err(CommandError::WrongPhase("the drain has another deadline now".to_owned()));
        }
        let held =
            self.databases.on_node(node).filter(|database| database.replicas_on(node).next().is_some());
        let held: Vec<DatabaseId> = held.map(|database| database.id).collect();
        if lapsed_ms.is_some() && goal == DrainGoal::Empty && held.is_empty() {
            self.fleet.drains.insert(node, Drain { goal, until_ms: u64::MAX, primaries: Vec::new() });
            return Ok(());
        }
        if lapsed_ms.is_none() && goal == DrainGoal::Restart {
            held.into_iter().for_each(|database| self.restart_replacement_timer(database, node, now_ms));
        }
        self.fleet.drains.remove(&node);
        for operation in self.operations_off(node, goal) {
            // One that is past its point of no return ends in a moment.
            let _ = self.cancel_operation(operation, None, None, now_ms);
        }
        let room = MAX_PLAN_STEPS.saturating_sub(self.fleet.plan.len());
        let back: Vec<PlanStep> =
            primaries.iter().filter_map(|id| self.step_back(*id, node)).take(room).collect();
        self.fleet.plan.extend(back);
        Ok(())
    }

    /// A replica that is still starting when its drain ends gets the usual time.
    fn restart_replacement_timer(&mut self, id: DatabaseId, node: NodeId, now_ms: u64) {
        let Some(mut database) = self.databases.get(&id).cloned() else { return };
        let mut here = database.replicas.values_mut().filter(|replica| replica.node == node);
        if let Some(replica) = here.find(|replica| matches!(replica.state, ReplicaState::Down { .. })) {
            replica.state = ReplicaState::Down { since_ms: now_ms };
            database.version += 1;
            self.databases.insert(id, database);
        }
    }

    /// The running operations that do what the drain asked for.
    fn operations_off(&self, node: NodeId, goal: DrainGoal) -> Vec<OperationId> {
        let running = self.operations.values().filter(|operation| !operation.state.is_over());
        let leaving = running.filter(|operation| match operation.kind {
            OperationKind::MoveReplica { from_node, .. } => goal == DrainGoal::Empty && from_node == node,
            OperationKind::Switchover { .. } => {
                self.databases.get(&operation.database).and_then(|d| d.primary_node()) == Some(node)
            }
            _ => false,
        });
        leaving.map(|operation| operation.id).collect()
    }

    /// A primary that is still here may be about to leave. If it stays, the step is skipped.
    fn step_back(&self, id: DatabaseId, node: NodeId) -> Option<PlanStep> {
        let database = self.databases.get(&id).filter(|d| d.replicas_on(node).next().is_some())?;
        let from = database
            .node_of(database.current.primary)
            .filter(|from| *from != node || database.operation.is_some())?;
        Some(PlanStep { database: id, action: StepAction::Swap, from, to: node, reason: StepReason::Undrain })
    }
}
