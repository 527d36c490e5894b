//! Nodes that stop or are removed.

use super::*;
use crate::decide::handover::{self, HandoverStep, ReportsByNode};
use crate::decide::removal::last_safe_copy;
use quorate_fleet::{Layout, Observations, next_commands};
use quorate_model::{DrainGoal, FleetCommand};

fn idle(nodes: u64) -> World {
    let mut world = World::new(nodes);
    world.run_until("idle", |w| w.db().operation.is_none());
    world
}

fn reports(world: &mut World) -> ReportsByNode {
    let running = world.map.nodes.keys().filter(|node| !world.down.contains_key(node));
    let mut all: ReportsByNode = running.map(|node| (*node, Vec::new())).collect();
    for latest in world.reports().into_values() {
        all.entry(latest.report.node).or_default().push(latest.report);
    }
    all
}

fn is_needed(world: &mut World, node: u64) -> bool {
    let reports = reports(world);
    last_safe_copy(world.db(), NodeId(node), &reports).is_some()
}

#[test]
fn a_primary_goes_only_to_a_node_that_stays() {
    let mut world = idle(4);
    let mut reports = reports(&mut world);
    let step = |me, reports: &_| handover::next_step(&world.map, world.db(), NodeId(me), reports);
    assert_eq!([step(2, &reports), step(4, &reports)], [HandoverStep::Done, HandoverStep::Done]);
    assert_eq!(step(1, &reports), HandoverStep::Switchover(NodeId(2)));
    reports.remove(&NodeId(2));
    assert_eq!(step(1, &reports), HandoverStep::Switchover(NodeId(3)));
    reports.remove(&NodeId(3));
    assert!(matches!(step(1, &reports), HandoverStep::Impossible(_)));
}

#[test]
fn the_primary_of_a_leaving_node_is_switched_and_then_moved() {
    let mut world = idle(4);
    let leaver = NodeId(1);
    world.map.apply(Command::BeginRemoval(leaver)).unwrap();
    for _ in 0..2 {
        let mut layout = Layout::of(&world.map, &Observations::all_well(&world.map));
        let (_, command) = next_commands(&mut layout, world.now, |_| false).remove(0);
        world.map.apply(command).unwrap();
        world.run_until("whole", |w| w.db().operation.is_none() && w.is_whole());
        assert!(world.commit());
    }
    assert!(world.map.is_vacated(leaver));
}

#[test]
fn the_replica_of_a_lost_node_is_given_up_without_the_usual_delay() {
    for nodes in [3, 4] {
        let mut world = idle(nodes);
        world.lose_node(3);
        let lost_at = world.now;
        assert!(!is_needed(&mut world, 3));
        world.map.apply(Command::BeginRemoval(NodeId(3))).unwrap();
        world.run_until("vacated", |w| {
            w.map.is_vacated(NodeId(3)) && w.db().replicas.len() as u64 == nodes - 1
        });
        assert!(world.now - lost_at < world.timers.replace_after);
        assert!(world.commit());
    }
}

/// The removal may have begun before the second loss.
#[test]
fn a_replica_that_an_election_needs_stays() {
    let mut world = idle(5);
    assert!(world.commit());
    world.map.apply(Command::BeginRemoval(NodeId(2))).unwrap();
    world.lose_node(1);
    world.lose_node(2);
    world.run_for(2 * world.timers.replace_after);
    assert!(!world.map.is_vacated(NodeId(2)));
    assert_eq!([1, 2, 3, 4].map(|node| is_needed(&mut world, node)), [true, true, true, false]);
}

#[test]
fn a_primary_without_a_follower_is_the_last_safe_copy() {
    let mut world = idle(3);
    assert!(!is_needed(&mut world, 1));
    world.lose_node(2);
    world.lose_node(3);
    assert_eq!([1, 2].map(|node| is_needed(&mut world, node)), [true, false]);
}

/// Node 3 is drained, and has been away for twice the usual delay.
fn restarting() -> (World, u64) {
    let mut world = idle(4);
    let until_ms = world.now + 5 * world.timers.replace_after;
    let drain = FleetCommand::BeginDrain {
        node: NodeId(3),
        goal: DrainGoal::Restart,
        until_ms,
        checked_beside: Vec::new(),
    };
    world.map.apply(Command::Fleet(drain)).unwrap();
    world.lose_node(3);
    world.run_for(2 * world.timers.replace_after);
    (world, until_ms)
}

fn is_untouched(world: &World) -> bool {
    world.db().replicas.len() == 3 && world.db().replicas_on(NodeId(3)).next().is_some()
}

#[test]
fn the_replica_of_a_node_that_restarts_is_waited_for_until_the_deadline() {
    let (mut world, until_ms) = restarting();
    assert!(is_untouched(&world) && world.commit());
    world.run_until("replaced", |w| w.db().replicas_on(NodeId(3)).next().is_none() && w.is_whole());
    assert!(world.now >= until_ms);
}

#[test]
fn a_replica_that_is_slow_to_start_after_a_long_restart_is_kept() {
    let (mut world, _) = restarting();
    let replica = world.db().replicas_on(NodeId(3)).next().unwrap();
    world.replicas.get_mut(&replica).unwrap().alive = false;
    world.down.clear();
    world.run_for(world.timers.replace_after);
    let end = FleetCommand::EndDrain { node: NodeId(3), lapsed_ms: None, now_ms: world.now };
    world.map.apply(Command::Fleet(end)).unwrap();
    world.run_for(world.timers.replace_after / 2);
    assert!(is_untouched(&world) && !world.is_whole());
}

#[test]
fn a_drained_replica_is_not_waited_for_while_commits_wait() {
    let (mut world, until_ms) = restarting();
    world.map.nodes.get_mut(&NodeId(4)).unwrap().fault_domain = "fd3".to_owned();
    world.lose_node(2);
    world.run_until("a copy on n4", |w| w.db().replicas_on(NodeId(4)).next().is_some());
    assert!(world.now < until_ms);
}
