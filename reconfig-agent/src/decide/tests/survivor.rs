//! The primary is the only replica left.

use super::explanations::ask;
use super::recovery::force;
use super::*;

/// The primary on n1 is re-elected after `lose` has taken both voters.
fn alone(nodes: u64, lose: impl Fn(&mut World)) -> World {
    let mut world = World::new(nodes);
    world.map.nodes.values_mut().for_each(|node| node.version = "0.3.0".into());
    world.run_until("idle", |w| w.db().operation.is_none());
    assert!(world.commit());
    lose(&mut world);
    let (d, coordinator) = (world.db().clone(), world.me);
    world.apply(&d, DatabaseChange::Elect { coordinator });
    world.run_until("promoting", |w| w.progress.promoted.is_some());
    world
}

fn lose_both_nodes(world: &mut World) {
    world.lose_node(2);
    world.lose_node(3);
}

fn lose_both_disks(world: &mut World) {
    world.lose_data(2);
    world.lose_data(3);
}

fn heals_without_loss(mut world: World) {
    let former = world.db().current.voters.clone();
    world.run_until("a new voter", |w| {
        w.db().phase == Phase::Stable && w.db().current.voters.is_disjoint(&former)
    });
    assert!(world.commit());
    assert_eq!(world.db().epoch.data_loss, 0);
    assert!(world.refused.is_empty(), "{:?}", world.refused);
}

fn recover(world: &mut World, candidate: Option<NodeId>) -> OperationState {
    let CommandResult::Operation { id, .. } = force(world, candidate).unwrap() else { panic!() };
    world.run_until("the end of the order", |w| w.operation(id).state.is_over());
    world.operation(id).state.clone()
}

#[test]
fn failed_voters_make_room_for_new_replicas() {
    heals_without_loss(alone(3, lose_both_disks));
}

#[test]
fn failed_voters_of_a_stable_database_make_room_too() {
    let mut world = World::new(3);
    lose_both_disks(&mut world);
    heals_without_loss(world);
}

#[test]
fn a_failed_voter_makes_room_while_the_other_is_away() {
    heals_without_loss(alone(3, |world| {
        world.lose_node(2);
        world.lose_data(3);
    }));
}

#[test]
fn a_new_replica_may_use_the_fault_domain_of_a_lost_voter() {
    let mut world = alone(4, lose_both_nodes);
    world.map.nodes.get_mut(&NodeId(4)).unwrap().fault_domain = "fd2".into();
    heals_without_loss(world);
}

#[test]
fn a_learner_on_a_full_disk_is_not_waited_for_for_ever() {
    let mut world = alone(5, lose_both_nodes);
    world.full.insert(NodeId(4));
    heals_without_loss(world);
}

#[test]
fn a_forced_recovery_opens_a_primary_that_waits_for_its_voters() {
    let mut world = alone(3, lose_both_nodes);
    assert_eq!(recover(&mut world, None), OperationState::Done);
    assert!(world.is_open() && world.db().is_read_only());
    assert_eq!(world.db().epoch.data_loss, 1);
    world.down.clear();
    world.run_until("writable", |w| w.is_open() && w.db().current.voters.len() == 2);
    assert!(world.commit());
}

#[test]
fn nothing_is_given_up_if_a_voter_returns_during_the_recovery() {
    let mut world = alone(3, lose_both_nodes);
    force(&mut world, None).unwrap();
    world.run_until("electing", |w| matches!(w.db().phase, Phase::Electing { .. }));
    world.run_for(1_000);
    world.down.remove(&NodeId(2));
    world.run_until("open", |w| w.is_open() && w.db().operation.is_none());
    assert_eq!(world.db().epoch.data_loss, 0);
}

#[test]
fn no_other_candidate_replaces_the_elected_primary() {
    let mut world = alone(3, lose_both_nodes);
    assert!(recover(&mut world, Some(NodeId(2))).error().unwrap().contains("without CANDIDATE"));
    assert_eq!(world.db().epoch.data_loss, 0);
}

/// The copies of the map would differ if only some nodes accepted the order.
#[test]
fn the_order_is_refused_while_a_node_runs_the_previous_release() {
    let mut world = alone(3, lose_both_nodes);
    world.map.nodes.get_mut(&NodeId(3)).unwrap().version = "0.2.0".into();
    assert!(matches!(force(&mut world, None), Err(CommandError::WrongPhase(_))));
}

#[test]
fn explain_failover_suggests_the_recovery_only_where_it_would_run() {
    let suggests = |world: &mut World| ask(world).summary.iter().any(|line| line.contains("FORCE RECOVER"));
    assert!(!suggests(&mut alone(3, |_| ())), "the voters respond");
    let mut world = alone(3, lose_both_nodes);
    assert!(suggests(&mut world));
    world.map.nodes.get_mut(&NodeId(3)).unwrap().version = "0.2.0".into();
    assert!(!suggests(&mut world));
}
