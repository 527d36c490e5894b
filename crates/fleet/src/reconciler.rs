//! What the map's leader does for the fleet, round by round: the next steps, or a new plan when all is quiet.

use crate::dispatch::next_commands;
use crate::layout::Layout;
use crate::observations::Observations;
use crate::planner::{PlanScope, plan};
use crate::returns::{PrimaryReturns, left_by_failover};
use crate::settings::FleetSettings;
use quorate_model::settings::BALANCE;
use quorate_model::{Command, DatabaseId, Feature, FleetCommand, NodeId, PartitionMap, SettingOwner};
use quorate_tasks::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often the nodes are asked while nothing is to do. Sooner if the quiet time is shorter.
const LOOK_EVERY_MS: u64 = 10_000;
/// How often they are asked while steps wait and the map does not change.
const RETRY_EVERY_MS: u64 = 1_000;
/// The shortest interval of rounds at rest, and how precisely the end of a restart is dated.
const GRAIN_MS: u64 = 500;
/// The use of processors is averaged over about this long, so that a burst moves nothing.
const SMOOTHING_MS: f64 = 600_000.0;
/// A switchover, a move, and one repetition of each run without a pause.
const FREE_STEPS: u32 = 4;
const LONGEST_PAUSE_S: u64 = 300;
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(LONGEST_PAUSE_S));
/// A plan of which nothing has run for this long is dropped, so that it does not keep the next one out.
const PLAN_PATIENCE_MS: u64 = 600_000;

/// The leader's memory. Times are its monotonic milliseconds.
#[derive(Debug, Default)]
pub struct FleetReconciler {
    nodes: BTreeSet<NodeId>,
    /// When a node last came or went, or a drain was last seen.
    stirred_ms: u64,
    looked_ms: u64,
    /// The map's last id and its running operations then. They change with every step that begins or ends.
    looked_at: (u64, usize, usize),
    plan_moved_ms: u64,
    millicores: BTreeMap<DatabaseId, f64>,
    /// For each database, the steps taken and when the next one is due.
    taken: BTreeMap<DatabaseId, (u32, u64)>,
    returns: PrimaryReturns,
}

fn has_work(map: &PartitionMap) -> bool {
    // An empty node may stay drained for good. Its deadline, if it has one, is seen by the slow rounds.
    let is_draining = |node: &NodeId| map.databases.on_node(*node).next().is_some();
    !(map.roster.leaving.is_empty() && map.fleet.plan.is_empty()) || map.fleet.drains.keys().any(is_draining)
}

fn is_restarting(map: &PartitionMap) -> bool {
    map.fleet.drains.values().any(|drain| drain.goal == quorate_model::DrainGoal::Restart)
}

fn interval_ms(map: &PartitionMap) -> u64 {
    if has_work(map) { RETRY_EVERY_MS } else { LOOK_EVERY_MS.min(quiet_ms(&FleetSettings::of(map))) }
}

fn running(map: &PartitionMap) -> usize {
    map.operations.values().filter(|operation| !operation.state.is_over()).count()
}

fn mark(map: &PartitionMap) -> (u64, usize, usize) {
    (map.last_id, running(map), map.fleet.drains.len() + map.fleet.plan.len() + map.roster.leaving.len())
}

impl FleetReconciler {
    /// Notes the nodes that are up, and tells whether it is time for a round.
    pub fn is_due(&mut self, map: &PartitionMap, nodes: BTreeSet<NodeId>, elapsed_ms: u64) -> bool {
        if nodes != self.nodes || is_restarting(map) {
            match self.nodes.is_empty() {
                true => self.returns.update(map, left_by_failover(map), elapsed_ms),
                false => self.returns.update(map, nodes.difference(&self.nodes).copied(), elapsed_ms),
            }
            (self.nodes, self.stirred_ms) = (nodes, elapsed_ms);
        }
        let waited_ms = elapsed_ms - self.looked_ms;
        waited_ms >= interval_ms(map) || (has_work(map) && mark(map) != self.looked_at)
    }

    /// When to call [`is_due`](Self::is_due) again, if the map and the nodes that are up stay the same.
    pub fn next_check_ms(&self, map: &PartitionMap, elapsed_ms: u64) -> u64 {
        let round_ms = self.looked_ms + interval_ms(map).max(GRAIN_MS);
        if is_restarting(map) { round_ms.min(elapsed_ms + GRAIN_MS) } else { round_ms }
    }

    /// The commands to propose, each with a line for the log. There are none while the fleet is at rest.
    pub fn round(
        &mut self,
        map: &PartitionMap,
        mut seen: Observations,
        elapsed_ms: u64,
        unix_ms: u64,
    ) -> Vec<(String, Command)> {
        self.smooth(&mut seen, elapsed_ms);
        (self.looked_ms, self.looked_at) = (elapsed_ms, mark(map));
        let unwell = seen.nodes.iter().filter(|(_, node)| node.is_faulty || node.is_impaired);
        self.returns.update(map, unwell.map(|(id, _)| *id), elapsed_ms);
        let mut layout = Layout::of(map, &seen);
        let is_paused = |id| self.taken.get(&id).is_some_and(|(_, due_ms)| *due_ms > elapsed_ms);
        let steps = next_commands(&mut layout, unix_ms, is_paused);
        let is_busy = !steps.is_empty() || running(map) > 0;
        if is_busy || map.fleet.plan.is_empty() || self.plan_moved_ms == 0 {
            self.plan_moved_ms = elapsed_ms;
        }
        self.taken.retain(|_, (_, due_ms)| has_work(map) && elapsed_ms < *due_ms + 1_000 * LONGEST_PAUSE_S);
        for database in steps.iter().filter_map(|(database, _)| *database) {
            let (count, due_ms) = self.taken.entry(database).or_default();
            *count += 1;
            let pause_s =
                count.checked_sub(FREE_STEPS).map_or(0, |extra| PAUSES.delay_after(extra + 1).as_secs());
            *due_ms = elapsed_ms + 1_000 * pause_s;
        }
        if elapsed_ms - self.plan_moved_ms > PLAN_PATIENCE_MS {
            return vec![(
                "a plan that makes no progress is dropped".to_owned(),
                Command::Fleet(FleetCommand::CancelPlan),
            )];
        }
        let settings = layout.settings;
        // Missing copies and orders go before rules and balance.
        let may_plan = steps.is_empty()
            && map.fleet.plan.is_empty()
            && elapsed_ms - self.stirred_ms >= quiet_ms(&settings)
            && !layout.is_copying();
        if !may_plan {
            return steps.into_iter().map(|(_, command)| (log_line(map, &command), command)).collect();
        }
        layout.let_rest(unix_ms);
        let is_whole = map.nodes.len() == seen.nodes.len() || layout.databases.iter().all(|d| d.is_settled);
        let mut steps = plan(
            &mut layout,
            if settings.is_automatic && is_whole { PlanScope::All } else { PlanScope::Rules },
        );
        let returns_primaries = map.setting(SettingOwner::Cluster, &BALANCE).text == "primaries";
        if steps.is_empty() && returns_primaries && map.supports(Feature::Density) {
            steps = self.returns.plan(&mut layout, elapsed_ms, quiet_ms(&settings));
        }
        let line = format!("a plan of {} steps begins; SHOW PLAN lists them", steps.len());
        Vec::from_iter((!steps.is_empty()).then_some((line, Command::Fleet(FleetCommand::BeginPlan(steps)))))
    }

    /// A new leader starts from nothing, so that its first sample is no burst either.
    fn smooth(&mut self, seen: &mut Observations, elapsed_ms: u64) {
        let weight = (elapsed_ms - self.looked_ms).min(LOOK_EVERY_MS) as f64 / SMOOTHING_MS;
        self.millicores.retain(|id, _| seen.databases.contains_key(id));
        for (id, database) in &mut seen.databases {
            let mean = self.millicores.entry(*id).or_default();
            *mean += weight * (database.millicores as f64 - *mean);
            database.millicores = *mean as u64;
        }
    }
}

fn quiet_ms(settings: &FleetSettings) -> u64 {
    1_000 * u64::from(settings.balance_quiet_s)
}

fn log_line(map: &PartitionMap, command: &Command) -> String {
    let name = |id: &DatabaseId| map.databases.get(id).map_or_else(|| id.to_string(), |d| map.full_name(d));
    match command {
        Command::Fleet(FleetCommand::EndDrain { node, .. }) => {
            format!("the drain of {} has reached its deadline", map.name_of(*node))
        }
        Command::Fleet(FleetCommand::SkipStep(step)) => {
            format!("a step of {} no longer fits", name(&step.database))
        }
        Command::Fleet(FleetCommand::TakeStep { step, .. } | FleetCommand::Evacuate { step, .. }) => {
            let (from, to) = (map.name_of(step.from), map.name_of(step.to));
            format!("{:?} of {} from {from} to {to} for {:?}", step.action, name(&step.database), step.reason)
        }
        Command::BeginSwitchover { database, .. } | Command::BeginMove { database, .. } => {
            format!("{} leaves a node that is being removed", name(database))
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_check_is_when_a_round_becomes_due() {
        let mut map = PartitionMap::default();
        let mut reconciler = FleetReconciler::default();
        let check_ms = reconciler.next_check_ms(&map, 0);
        assert!(!reconciler.is_due(&map, BTreeSet::new(), check_ms - 1));
        assert!(reconciler.is_due(&map, BTreeSet::new(), check_ms));
        map.roster.leaving.insert(NodeId(1));
        assert_eq!(reconciler.next_check_ms(&map, 0), RETRY_EVERY_MS);
    }
}
