//! Makes a plan: rules first, then roles, then data. It ends with a round that finds nothing, so a second plan is empty.

use crate::balance::StepSearch;
use crate::layout::load::{Measure, Scales};
use crate::layout::{Layout, Step};
use quorate_model::fleet::MAX_PLAN_STEPS;
use quorate_model::{NodeId, PlanStep, ServerId, StepAction, StepReason};

/// A node that was out of balance is brought this close to its share, in tolerances, so that it does not tip again.
const SETTLED: f64 = 0.25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanScope {
    All,
    /// Only mends rules.
    Rules,
    /// Spreads this server's databases, without taking a node out of balance.
    Server(ServerId),
    /// Only steps from or to this node.
    Node(NodeId),
}

/// The steps, which are booked in `layout`. A plan of [`MAX_PLAN_STEPS`] or one less may be unfinished.
pub fn plan(layout: &mut Layout<'_>, scope: PlanScope) -> Vec<PlanStep> {
    let server = if let PlanScope::Server(server) = scope { Some(server) } else { None };
    let own_scales = server.map(|server| Scales::of(layout, Some(server)));
    let mut planner = Planner { layout, scope, own_scales, steps: Vec::new() };
    loop {
        let before = planner.steps.len();
        planner.mend();
        if scope != PlanScope::Rules {
            planner.even_out(StepAction::Swap, Measure::Primaries);
            planner.even_out(StepAction::Swap, Measure::Cpu);
            // Data moves only when swaps have nothing left to give.
            if planner.steps.len() == before {
                for measure in [Measure::Copies, Measure::Data] {
                    planner.even_out(StepAction::Move, measure);
                }
            }
            if planner.steps.len() == before {
                planner.even_out(StepAction::Move, Measure::Cpu);
            }
        }
        if planner.steps.len() == before {
            return planner.steps;
        }
    }
}

struct Planner<'l, 'a> {
    layout: &'l mut Layout<'a>,
    scope: PlanScope,
    /// Those of one server.
    own_scales: Option<Scales>,
    steps: Vec<PlanStep>,
}

impl Planner<'_, '_> {
    /// Books the steps, if there are any and the plan has room.
    fn take(&mut self, steps: Option<Vec<Step>>) -> bool {
        let fits = |steps: &Vec<Step>| {
            self.steps.len() + steps.len() <= MAX_PLAN_STEPS
                && steps.iter().any(|step| self.is_in_scope(step))
        };
        let Some(steps) = steps.filter(fits) else { return false };
        for step in steps {
            if let Some(scales) = &mut self.own_scales {
                scales.shift(step.from, step.to, self.layout.databases[step.database].shift(step.action));
            }
            self.steps.push(self.layout.book(step));
        }
        true
    }

    fn is_in_scope(&self, step: &Step) -> bool {
        match self.scope {
            PlanScope::Node(id) => [step.from, step.to].iter().any(|node| self.layout.nodes[*node].id == id),
            _ => self.may_move(step.database),
        }
    }

    fn may_move(&self, database: usize) -> bool {
        let entry = &self.layout.databases[database];
        entry.is_settled && !matches!(self.scope, PlanScope::Server(server) if server != entry.server)
    }

    fn mend(&mut self) {
        self.separate(StepReason::FaultDomain);
        for node in 0..self.layout.nodes.len() {
            // A rule that breaks again within the hour has a cause that moving does not cure.
            let may_move =
                |planner: &Self, d: usize| planner.may_move(d) && !planner.layout.databases[d].is_resting;
            while self.take(self.layout.relieve_disk(node, |database| may_move(self, database))) {}
            while self.take(self.layout.relieve_promises(node, |database| may_move(self, database))) {}
        }
        self.separate(StepReason::UpdateDomain);
    }

    fn separate(&mut self, reason: StepReason) {
        let open = self.layout.open_domains(reason);
        for database in 0..self.layout.databases.len() {
            if self.may_move(database) {
                while self.take(self.layout.separate(database, reason, &open)) {}
            }
        }
    }

    fn scales(&self) -> &Scales {
        self.own_scales.as_ref().unwrap_or(&self.layout.scales)
    }

    /// The nodes that are out of balance take turns, so that none uses up what the others need.
    fn even_out(&mut self, action: StepAction, measure: Measure) {
        let distance = |planner: &Self, node: usize| planner.scales().deviation(node, measure).abs();
        let mut uneven: Vec<usize> = (0..self.layout.nodes.len()).collect();
        uneven.retain(|node| self.layout.nodes[*node].is_open() && distance(self, *node) >= 1.0);
        while !uneven.is_empty() {
            uneven.sort_by(|a, b| distance(self, *b).total_cmp(&distance(self, *a)));
            uneven.retain(|&node| {
                let allows = |step: &Step| {
                    let amount = || self.layout.databases[step.database].shift(step.action);
                    self.is_in_scope(step)
                        && !(self.own_scales.is_some()
                            && self.layout.scales.upsets(step.from, step.to, amount()))
                };
                let search = StepSearch { layout: self.layout, scales: self.scales(), measure, allows };
                let step = (distance(self, node) > SETTLED).then(|| search.best(node, action)).flatten();
                self.take(step.map(|step| vec![step]))
            });
        }
    }
}
