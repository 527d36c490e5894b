//! Gives a node that was down or faulty its share of primaries back.

use crate::layout::load::Measure;
use crate::layout::{Fit, Layout, Step};
use quorate_model::fleet::MAX_PLAN_STEPS;
use quorate_model::{
    DatabaseId, EventKind, NodeId, PartitionMap, PlanStep, SettingOwner, StepAction, StepReason,
};
use std::collections::BTreeMap;

/// Times are the leader's monotonic milliseconds.
#[derive(Debug, Default)]
pub(crate) struct PrimaryReturns {
    /// The nodes that have lacked primaries ever since they came back, and when that was.
    back_ms: BTreeMap<NodeId, u64>,
    /// How often each database was tried, and when it may be again.
    tried: BTreeMap<DatabaseId, (u32, u64)>,
}

impl PrimaryReturns {
    /// Restarts the quiet time of the `away` nodes. Stops tracking a node once it has its share.
    pub fn update(&mut self, map: &PartitionMap, away: impl Iterator<Item = NodeId>, now_ms: u64) {
        self.back_ms.extend(away.map(|node| (node, now_ms)));
        if self.back_ms.is_empty() {
            return self.tried.clear();
        }
        let owned = || map.databases.values().filter(|database| !database.is_following());
        let mut primaries = BTreeMap::from_iter(map.nodes.keys().map(|node| (*node, 0)));
        for node in owned().filter_map(|database| database.node_of(database.current.primary)) {
            *primaries.entry(node).or_default() += 1;
        }
        let share = owned().count() / map.nodes.len().max(1);
        self.back_ms.retain(|node, _| primaries.get(node).is_some_and(|count| *count < share));
        self.tried.retain(|id, _| map.databases.contains_key(id));
    }

    /// The steps, which are booked in `layout`. A database that was skipped before comes last.
    pub fn plan(&mut self, layout: &mut Layout<'_>, now_ms: u64, quiet_ms: u64) -> Vec<PlanStep> {
        let rest_ms = quiet_ms.max(1_000 * u64::from(layout.settings.balance_rest_s));
        let mut steps = Vec::new();
        for (node, _) in self.back_ms.iter().filter(|(_, back_ms)| *back_ms + quiet_ms <= now_ms) {
            let Some(to) = layout.node(*node) else { continue };
            while steps.len() < MAX_PLAN_STEPS && layout.scales.surplus(to, Measure::Primaries) <= -1.0 {
                let tried = |step: &Step| self.tried.get(&layout.databases[step.database].id);
                let possible =
                    layout.nodes[to].databases.iter().filter_map(|database| layout.return_of(*database, to));
                let due = possible.filter(|step| tried(step).is_none_or(|(_, due_ms)| *due_ms <= now_ms));
                let Some(step) = due.min_by_key(|step| (tried(step), -layout.primaries_on(step.from))) else {
                    break;
                };
                // An attempt may pause the clients, so each waits twice as long as the last.
                let (count, due_ms) = self.tried.entry(layout.databases[step.database].id).or_default();
                *due_ms = now_ms.saturating_add(rest_ms.saturating_mul(2u64.saturating_pow(*count)));
                *count += 1;
                steps.push(layout.book(step));
            }
        }
        steps
    }
}

/// The nodes that lost a primary in its database's latest move, if that was a failover. A new leader has no other record
/// of who was away.
pub(crate) fn left_by_failover(map: &PartitionMap) -> impl Iterator<Item = NodeId> {
    let moves =
        map.events.iter().filter(|event| matches!(event.kind, EventKind::Failover | EventKind::Switchover));
    let latest = BTreeMap::from_iter(moves.map(|event| (event.database, event)));
    let failovers = latest.into_values().filter(|event| event.kind == EventKind::Failover);
    failovers.filter_map(|event| map.databases.get(&event.database)?.node_of(event.from?))
}

impl Layout<'_> {
    fn primaries_on(&self, node: usize) -> i64 {
        self.scales.loads[node][Measure::Primaries as usize]
    }

    fn return_of(&self, database: usize, to: usize) -> Option<Step> {
        let entry = &self.databases[database];
        let record = self.map.databases.get(&entry.id)?;
        let from = entry.nodes[0];
        let may_move = entry.is_settled
            && !entry.is_resting
            && !record.is_asleep()
            && !self.map.is_failover_suspended(SettingOwner::Database(record));
        let suits = self.fits[entry.kind][to] == Fit::Same && self.swap_objection(entry, to).is_none();
        let evens_out = self.primaries_on(from) >= self.primaries_on(to) + 2;
        (may_move && suits && evens_out).then_some(Step {
            database,
            action: StepAction::Swap,
            from,
            to,
            reason: StepReason::Return,
        })
    }
}
