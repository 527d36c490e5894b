//! Damaged replicas are replaced, and never at the cost of a sound one.

use super::*;
use quorate_model::damage::{Damage, ScrubRecord};

fn damage(world: &mut World, node: u64) -> ReplicaId {
    let replica = world.db().replicas_on(NodeId(node)).next().unwrap();
    world.map.apply(world.map.mark_damaged(world.db(), replica, &Damage::default(), 0)).unwrap();
    replica
}

fn repair(world: &mut World, least_voters: usize) {
    let before = world.db().replicas.clone();
    world.run_for(5_000);
    assert!(world.db().replicas.keys().eq(before.keys()), "no scrub has read the primary yet");
    let scrub =
        ScrubRecord { ended_ms: 1, replicas: vec![world.db().current.primary], ..ScrubRecord::default() };
    world.map.apply(scrub.command(world.db())).unwrap();
    world.run_until("repaired", |w| {
        assert!(w.db().phase != Phase::Stable || w.db().current.voters.len() >= least_voters, "{:?}", w.db());
        w.is_whole() && w.map.damaged(w.db()).next().is_none()
    });
    assert!(world.commit());
}

#[test]
fn the_only_sound_replica_becomes_the_primary_and_the_source() {
    let mut world = World::new(4);
    world.lose_node(4);
    let sound = world.db().replicas_on(NodeId(3)).next().unwrap();
    damage(&mut world, 1);
    damage(&mut world, 2);
    repair(&mut world, 1);
    assert_eq!(world.db().current.primary, sound);
}

#[test]
fn with_a_spare_node_a_damaged_replica_votes_until_it_is_replaced() {
    let mut world = World::new(4);
    damage(&mut world, 2);
    repair(&mut world, 2);
}

#[test]
fn nothing_changes_where_all_are_damaged() {
    let mut world = World::new(4);
    world.run_until("idle", |w| w.db().operation.is_none());
    let before = world.db().clone();
    for node in 1..=3 {
        damage(&mut world, node);
    }
    world.run_for(20_000);
    assert_eq!(*world.db(), before);
}

#[test]
fn a_primary_that_feeds_no_secondary_is_replaced() {
    for (version, phase) in [("0.9.0", "switching"), ("0.10.0", "electing")] {
        let mut world = World::new(4);
        world.map.nodes.values_mut().for_each(|node| node.version = version.into());
        world.lose_node(4);
        world.run_for(11_000);
        let primary = world.db().current.primary;
        world.starved.insert(NodeId(2));
        world.run_until("one has lost its vote", |w| w.db().current.voters.len() == 1);
        world.starved.insert(NodeId(3));
        world.stalled = (version == "0.10.0").then_some(primary);
        world.run_until(phase, |w| w.db().phase.name() == phase);
        world.starved.clear();
        world.run_until("replaced", |w| w.is_open() && w.db().current.primary != primary);
    }
}

/// Returns three nodes, and a learner that is impaired.
fn with_impaired_learner() -> (World, ReplicaId) {
    let mut world = World::new(3);
    world.full.insert(NodeId(3));
    world.run_until("it has lost its vote", |w| {
        w.db().phase == Phase::Stable && w.db().current.voters.len() == 1
    });
    let learner = world.db().learners().next().unwrap();
    (world, learner)
}

#[test]
fn a_rebuild_in_place_needs_a_request_a_sound_link_and_another_copy() {
    let (mut world, learner) = with_impaired_learner();
    let mut reports = world.reports();
    let drops = |view: ClusterView<'_>| {
        let decision = crate::decide::repair::restore_learner(&view, world.db(), &world.progress);
        matches!(decision, Some(Decision::Propose { change: DatabaseChange::DropReplica { replica }, .. }) if replica == learner)
    };
    assert!(!drops(world.view(&reports)));
    reports.get_mut(&learner).unwrap().report.details.needs_rebuild = true;
    assert!(drops(world.view(&reports)));

    let cut = NodeVerdicts {
        faults: [(NodeId(3), NodeFault::Cut { peer: NodeId(1) })].into(),
        ..NodeVerdicts::new()
    };
    let overloaded = NodeVerdicts { is_overloaded: true, ..NodeVerdicts::new() };
    for verdicts in [&cut, &overloaded] {
        assert!(!drops(ClusterView { verdicts, ..world.view(&reports) }));
    }
    let voter = world.db().current.voters.first().unwrap();
    reports.get_mut(voter).unwrap().report.run = RunState::Failed("its data directory is gone".into());
    assert!(!drops(world.view(&reports)));
}

#[test]
fn a_primary_that_cannot_be_copied_moves_to_a_replica_that_has_not_failed_too() {
    let (mut world, learner) = with_impaired_learner();
    let mut reports = world.reports();
    let primary = world.db().current.primary;
    let voter = *world.db().current.voters.first().unwrap();
    for (failed, expected) in [(vec![], None), (vec![primary], Some(voter)), (vec![primary, voter], None)] {
        reports.get_mut(&learner).unwrap().report.details.failed_sources = failed;
        let found = crate::decide::repair::successor(&world.view(&reports), world.db());
        assert_eq!(found.map(|(to, _)| to), expected);
    }
}
