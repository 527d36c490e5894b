//! Finds the step that brings one node closer to its share of one measure.
//!
//! A step must lower the sum of all squared deviations, in all measures together. So steps end, and none undoes another.

use crate::layout::load::{Measure, Scales};
use crate::layout::{Fit, Layout, Step};
use crate::rules::Strictness;
use quorate_model::StepAction;

/// A move is tried with this many of the nodes at the other end of the scale, and as many of the node's fault domain,
/// to which any of its copies may go.
const PARTNERS: usize = 8;
/// Where every database counts the same, the best of this many possible steps is good enough.
const CHOICES: usize = 32;
/// A database that weighs less than this part of a tolerance is not worth a step for its load.
const LEAST_WEIGHT: f64 = 0.02;
/// Above the error of the arithmetic.
const LEAST_GAIN: f64 = 1e-9;

pub(crate) struct StepSearch<'s, 'a, F> {
    pub layout: &'s Layout<'a>,
    pub scales: &'s Scales,
    pub measure: Measure,
    /// Whether the plan may contain a step.
    pub allows: F,
}

impl<F: Fn(&Step) -> bool> StepSearch<'_, '_, F> {
    pub fn best(&self, node: usize, action: StepAction) -> Option<Step> {
        let gives = self.scales.deviation(node, self.measure) > 0.0;
        match action {
            StepAction::Swap => self.best_swap(node, gives),
            StepAction::Move => self.partners(node, gives).into_iter().find_map(|other| match gives {
                true => self.best_move(node, other),
                false => self.best_move(other, node),
            }),
        }
    }

    fn best_swap(&self, node: usize, gives: bool) -> Option<Step> {
        let layout = self.layout;
        let swaps = layout.nodes[node].databases.iter().flat_map(|&database| {
            let nodes = &layout.databases[database].nodes;
            let targets =
                nodes[1..].iter().filter(move |to| if gives { nodes[0] == node } else { **to == node });
            let reason = self.measure.reason();
            targets.map(move |&to| Step { database, action: StepAction::Swap, from: nodes[0], to, reason })
        });
        self.highest(swaps.filter_map(|step| {
            let (gain, entry) = (self.gain(&step)?, &layout.databases[step.database]);
            let is_allowed = layout.nodes[step.from].is_open()
                && layout.fits[entry.kind][step.to] == Fit::Same
                && layout.swap_objection(entry, step.to).is_none();
            is_allowed.then_some((gain, step))
        }))
    }

    fn best_move(&self, from: usize, to: usize) -> Option<Step> {
        let layout = self.layout;
        let (mut sharing, mut kept) = (Vec::new(), Vec::new());
        self.highest(layout.nodes[from].databases.iter().filter_map(|&database| {
            let entry = Some(&layout.databases[database]).filter(|entry| entry.nodes[0] != from)?;
            let step = Step { database, action: StepAction::Move, from, to, reason: self.measure.reason() };
            let gain = self.gain(&step)?;
            kept.clear();
            kept.extend(entry.nodes.iter().filter(|node| **node != from));
            let is_allowed = layout.objection(entry, &kept, to, Strictness::All).is_none()
                && layout.fits[entry.kind][to] == Fit::Same
                && !layout.nodes[to].is_nearly_full
                && layout.update_clashes(&kept, to) <= layout.update_clashes(&kept, from);
            if is_allowed && sharing.is_empty() {
                sharing = vec![0.0; layout.nodes.len()];
                layout.nodes[to]
                    .databases
                    .iter()
                    .for_each(|held| sharing[layout.databases[*held].nodes[0]] += 1.0);
            }
            is_allowed.then(|| (gain / (8.0 + sharing[entry.nodes[0]]), step))
        }))
    }

    /// The nodes to trade copies with, the most different first.
    fn partners(&self, node: usize, gives: bool) -> Vec<usize> {
        let nodes = &self.layout.nodes;
        let sign = if gives { 1.0 } else { -1.0 };
        let open = (0..nodes.len()).filter(|other| *other != node && nodes[*other].is_open());
        let mut all: Vec<(f64, usize)> =
            open.map(|n| (sign * self.scales.deviation(n, self.measure), n)).collect();
        let mut near = all.clone();
        near.retain(|(_, other)| nodes[*other].fault_domain == nodes[node].fault_domain);
        let order = |a: &(f64, usize), b: &(f64, usize)| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1));
        for list in [&mut all, &mut near].into_iter().filter(|list| list.len() > PARTNERS) {
            list.select_nth_unstable_by(PARTNERS, order);
            list.truncate(PARTNERS);
        }
        all.append(&mut near);
        all.sort_by(order);
        all.dedup();
        all.into_iter().map(|(_, other)| other).collect()
    }

    /// What a step gains, if it is worth taking.
    fn gain(&self, step: &Step) -> Option<f64> {
        let entry = &self.layout.databases[step.database];
        let (Step { from, to, .. }, m, amount) = (*step, self.measure as usize, entry.shift(step.action));
        let weight = amount[m] as f64 / self.scales.tolerances[from][m];
        let gain = self.scales.gain(from, to, amount, self.measure);
        let least = match self.measure {
            Measure::Primaries | Measure::Copies => 0.0,
            Measure::Cpu | Measure::Data if weight < LEAST_WEIGHT => return None,
            // The two nodes come closer by more than is shifted, so that a slight change of load does not reverse it.
            Measure::Cpu | Measure::Data => weight * weight,
        };
        if gain <= least + LEAST_GAIN || !entry.is_settled || entry.is_resting || !(self.allows)(step) {
            return None;
        }
        let in_all: f64 =
            Measure::ALL.iter().map(|measure| self.scales.gain(from, to, amount, *measure)).sum();
        (in_all > LEAST_GAIN).then_some(in_all)
    }

    /// Of equal ones, that of the oldest database.
    fn highest(&self, steps: impl Iterator<Item = (f64, Step)>) -> Option<Step> {
        let steps = steps.take(if matches!(self.measure, Measure::Cpu | Measure::Data) {
            usize::MAX
        } else {
            CHOICES
        });
        let best = steps
            .max_by(|a, b| a.0.total_cmp(&b.0).then((b.1.database, b.1.to).cmp(&(a.1.database, a.1.to))));
        best.map(|(_, step)| step)
    }
}
