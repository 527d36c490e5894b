//! The rules, over random fleets.

use super::fleet::{GB, TestFleet, nodes};
use crate::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use quorate_model::fleet::MAX_PLAN_STEPS;
use quorate_model::*;

/// Unequal machines, and databases that lie anyhow on the first few of them, also against the rules.
fn fleets() -> impl Strategy<Value = TestFleet> {
    let node =
        (0..5u8, 0..4u8, 1..4u64, prop_oneof![4 => Just(0), 1 => 0..95u64], prop::bool::weighted(0.04));
    let heavy = |most: u64| prop_oneof![3 => 0..most / 20, 1 => 0..most];
    let promise = prop_oneof![5 => Just(0), 1 => 100..1_500u64];
    let database = (any::<[Index; 3]>(), any::<bool>(), heavy(20 * GB), heavy(1_500), promise);
    (vec(node, 3..12), vec(database, 0..50), any::<Index>()).prop_map(|(machines, databases, crowd)| {
        let mut fleet = TestFleet::of(&[]);
        for (fault, update, size, foreign_percent, is_down) in &machines {
            let node = fleet.add_node(*fault, *update, size * 100 * GB);
            fleet.disks.insert(node, (size * 100 * GB, size * foreign_percent * GB));
            fleet.down.extend(is_down.then_some(node));
        }
        for (picks, is_first, bytes, millicores, promised) in databases {
            let mut free: Vec<u64> = (1..=3 + crowd.index(machines.len() - 2) as u64).collect();
            let placement = nodes(picks.map(|pick| free.remove(pick.index(free.len()))));
            let id = fleet.create_on(if is_first { "a" } else { "b" }, placement, bytes, millicores);
            if promised > 0 {
                fleet.promise(id, promised);
            }
        }
        // No disk holds more than fits.
        for node in fleet.map.nodes.keys().copied().collect::<Vec<_>>() {
            let (size, foreign) = fleet.disks[&node];
            fleet.disks.insert(node, (size.max(fleet.used(node).next_multiple_of(GB)), foreign));
        }
        fleet
    })
}

fn scope(fleet: &TestFleet, choice: u8) -> PlanScope {
    match choice {
        0 => PlanScope::Rules,
        1 => PlanScope::Node(NodeId(1)),
        2 => PlanScope::Server(fleet.map.server_named("a").unwrap().id),
        _ => PlanScope::All,
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").map_or(300, |cases| cases.parse().unwrap()),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_plan_breaks_no_rule_and_ends_and_the_second_is_empty(mut fleet in fleets(), choice in 0..6u8) {
        let scope = scope(&fleet, choice);
        let steps = fleet.plan(scope);
        prop_assert!(steps.len() + 1 < MAX_PLAN_STEPS);
        for step in steps {
            prop_assert_eq!(fleet.take(step), Ok(()));
        }
        prop_assert_eq!(fleet.plan(scope), Vec::new());
    }

    #[test]
    fn the_leader_carries_a_plan_out_and_comes_to_rest(mut fleet in fleets()) {
        fleet.set("balance", "automatic");
        fleet.set("balance_quiet_s", "1");
        let (mut reconciler, mut checked) = (FleetReconciler::default(), fleet.clone());
        fleet.usage.values_mut().for_each(|usage| usage.1 = 0);
        let mut quiet = 0;
        while quiet < 3 {
            prop_assert!(fleet.keeper_ms < 500_000);
            let steps = fleet.run(&mut reconciler, 1);
            quiet = if steps.is_empty() && fleet.map.fleet.plan.is_empty() { quiet + 1 } else { 0 };
            for step in steps {
                prop_assert_eq!(checked.take(step), Ok(()));
            }
        }
    }

    #[test]
    fn a_drain_breaks_no_rule_and_one_that_is_admitted_for_a_restart_ends(mut fleet in fleets(), empty: bool) {
        fleet.down.clear();
        let goal = if empty { DrainGoal::Empty } else { DrainGoal::Restart };
        let is_admitted = fleet.layout().drain_obstacles(NodeId(1), goal).is_empty();
        fleet.set("balance_quiet_s", "100000");
        fleet.drain(1, goal, 1_000).unwrap();
        let mut checked = fleet.clone();
        for step in fleet.run(&mut FleetReconciler::default(), 80) {
            prop_assert_eq!(checked.take(step), Ok(()));
        }
        let progress = fleet.layout().drain_progress(NodeId(1), goal);
        let (primaries, copies) = fleet.count(1);
        prop_assert_eq!(progress.is_none(), if empty { copies == 0 } else { primaries == 0 });
        prop_assert!(empty || !is_admitted || progress.is_none(), "{:?}", progress);
    }
}

#[test]
fn the_check_catches_a_step_against_each_rule() {
    let mut fleet = TestFleet::of(&[1, 2, 3, 1, 4, 5, 6]);
    let database = fleet.create_on("a", nodes([1, 2, 3]), 10 * GB, 0);
    let other = fleet.create_on("a", nodes([6, 2, 3]), GB, 0);
    fleet.promise(database, 1_000);
    fleet.promise(other, 3_200);
    fleet.disks.insert(NodeId(5), (100 * GB, 75 * GB));
    fleet.down.insert(NodeId(7));
    for (to, why) in [(4, "fault domain"), (5, "fills a disk"), (6, "cannot promise"), (7, "down")] {
        let (action, reason) = (StepAction::Move, StepReason::Copies);
        let refusal =
            fleet.clone().take(PlanStep { database, action, from: NodeId(3), to: NodeId(to), reason });
        assert!(refusal.as_ref().is_err_and(|text| text.contains(why)), "{refusal:?}");
    }
}
