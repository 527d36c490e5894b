//! Two nodes that hold every commit open their database, in whichever phase the third is lost.

use super::recovery::force;
use super::*;

fn three_nodes() -> World {
    let mut world = World::new(3);
    world.timers.replace_after = Timers::default().replace_after;
    world.map.nodes.values_mut().for_each(|node| node.version = "0.10.0".into());
    world.run_until("idle", |w| w.db().operation.is_none());
    assert!(world.commit());
    world
}

fn is_promoting(world: &World) -> bool {
    matches!(world.db().phase, Phase::Promoting { .. })
}

fn is_serving(world: &World) -> bool {
    world.db().phase == Phase::Stable && world.is_open()
}

/// The primary on n1 is lost with WAL of its own, and n2 is elected.
fn fail_over(world: &mut World) -> ReplicaId {
    let former = world.db().current.primary;
    world.replicas.get_mut(&former).unwrap().position.lsn.0 += 500;
    world.lose_node(1);
    world.run_until("promoting", is_promoting);
    assert_eq!(world.db().primary_node(), Some(NodeId(2)));
    former
}

/// The candidate loses its voter before the barrier, and the former primary returns.
fn candidate_without_voter() -> (World, ReplicaId) {
    let mut world = three_nodes();
    let former = fail_over(&mut world);
    world.lose_node(3);
    world.down.remove(&NodeId(1));
    (world, former)
}

/// The former primary is the candidate's only voter, and n3 is lost.
fn candidate_with_divergent_voter() -> (World, ReplicaId) {
    let mut world = three_nodes();
    world.lose_node(3);
    world.run_until("one voter", |w| is_serving(w) && w.db().current.voters.len() == 1);
    let former = fail_over(&mut world);
    assert_eq!(world.db().current.voters, BTreeSet::from([former]));
    world.down.remove(&NodeId(1));
    (world, former)
}

/// The former primary has discarded its own WAL, and has received none from the candidate.
fn candidate_lost_after_rewind() -> (World, ReplicaId) {
    let (mut world, former) = candidate_without_voter();
    world.run_until("incomplete", |w| w.db().is_barred(former));
    let rewound = world.replicas.get_mut(&former).unwrap();
    rewound.position.lsn.0 -= 500;
    rewound.run = RunState::Running;
    world.lose_node(2);
    (world, former)
}

/// Runs until a commit succeeds, and returns the only voter.
fn voter_after(world: &mut World, limit_ms: u64) -> ReplicaId {
    let began = world.now;
    world.run_until("open", is_serving);
    assert!(world.now - began < limit_ms, "{} ms", world.now - began);
    assert!(world.commit());
    assert!(world.refused.is_empty(), "{:?}", world.refused);
    *world.db().current.voters.first().unwrap()
}

#[test]
fn a_candidate_that_is_elected_again_for_a_new_voter_has_still_failed_over() {
    let (mut world, former) = candidate_with_divergent_voter();
    world.rewinds = false;
    world.run_until("elected again", |w| crate::decide::failover::is_reelection(&w.progress));
    assert_eq!(crate::decide::failover::replaced_by_reelection(world.db(), &world.progress), Some(former));
}

#[test]
fn a_divergent_member_is_rewound_and_votes() {
    for (mut world, former) in [candidate_without_voter(), candidate_with_divergent_voter()] {
        assert_eq!(voter_after(&mut world, 3_000), former);
    }
}

#[test]
fn a_member_whose_rewind_fails_is_rebuilt_in_place() {
    for (mut world, former) in [candidate_without_voter(), candidate_with_divergent_voter()] {
        world.rewinds = false;
        world.run_until("dropped", |w| !w.db().replicas.contains_key(&former));
        // A new coordinator begins with an election.
        world.me = NodeId(2);
        let voter = voter_after(&mut world, 60_000);
        assert_eq!(world.db().node_of(voter), Some(NodeId(1)));
    }
}

#[test]
fn a_member_is_rebuilt_when_the_source_cannot_be_prepared() {
    for (mut world, former) in [candidate_without_voter(), candidate_with_divergent_voter()] {
        world.prepares_source = false;
        world.run_until("set aside", |w| w.db().is_quarantined(former));
        assert_ne!(voter_after(&mut world, 10_000), former);
    }
}

#[test]
fn a_learner_is_rebuilt_when_the_source_cannot_be_prepared() {
    let mut world = three_nodes();
    world.prepares_source = false;
    let former = divergent_former_primary(&mut world);
    let began = world.now;
    world.run_until("dropped", |w| !w.db().replicas.contains_key(&former));
    assert!((2_000..10_000).contains(&(world.now - began)));
    world.run_until("whole", World::is_whole);
}

#[test]
fn a_member_without_a_fork_point_is_rebuilt_in_place() {
    for (mut world, former) in [candidate_without_voter(), candidate_with_divergent_voter()] {
        world.replicas.get_mut(&former).unwrap().position.timeline = Timeline(2);
        assert_ne!(voter_after(&mut world, 3_000), former);
    }
}

#[test]
fn a_divergent_learner_is_rewound_after_a_second_failover() {
    let mut world = three_nodes();
    let former = fail_over(&mut world);
    world.run_until("open", is_serving);
    assert!(world.commit());
    world.lose_node(2);
    world.run_until("promoting", is_promoting);
    world.down.remove(&NodeId(1));
    assert_eq!(voter_after(&mut world, 3_000), former);
}

#[test]
fn a_change_that_loses_its_voter_takes_the_removed_one_back() {
    let mut world = three_nodes();
    world.lose_node(3);
    world.run_until("joint", |w| w.db().phase == Phase::Joint);
    world.lose_node(2);
    world.down.remove(&NodeId(3));
    let voter = voter_after(&mut world, 3_000);
    assert_eq!(world.db().node_of(voter), Some(NodeId(3)));
}

#[test]
fn an_incomplete_member_completes_no_cover() {
    let (mut world, _) = candidate_lost_after_rewind();
    world.down.remove(&NodeId(3));
    world.run_until("quorum lost", |w| matches!(w.db().phase, Phase::QuorumLost { .. }));
    world.down.clear();
    world.run_until("whole", World::is_whole);
}

#[test]
fn an_incomplete_member_counts_only_once_the_loss_is_recorded() {
    let (mut world, former) = candidate_lost_after_rewind();
    world.run_until("quorum lost", |w| matches!(w.db().phase, Phase::QuorumLost { .. }));
    force(&mut world, None).unwrap();
    world.run_until("complete", |w| !w.db().is_barred(former));
    assert_eq!(world.db().epoch.data_loss, 1);
}

#[test]
fn the_map_keeps_a_database_with_an_incomplete_voter_closed() {
    let (mut world, former) = candidate_with_divergent_voter();
    world.run_until("incomplete", |w| w.db().is_barred(former));
    let record = world.db().clone();
    world.apply(&record, DatabaseChange::Stabilize { lineage: None });
    assert!(matches!(world.refused[..], [CommandError::Unsafe(_)]));
}

#[test]
fn no_member_is_repaired_beside_the_previous_release() {
    let (mut world, replica) = candidate_with_divergent_voter();
    world.map.nodes.get_mut(&NodeId(3)).unwrap().version = "0.9.0".into();
    world.run_for(20_000);
    assert!(is_promoting(&world) && world.refused.is_empty());
    let record = world.db().clone();
    let state = ReplicaState::Incomplete { floor: Position::default() };
    world.apply(&record, DatabaseChange::MarkReplica { replica, state });
    world.apply(&record, DatabaseChange::DropReplica { replica });
    assert_eq!(*world.db(), record);
}

#[test]
fn a_member_is_kept_until_its_replacement_has_passed_the_barrier() {
    for (mut world, former) in [candidate_without_voter(), candidate_with_divergent_voter()] {
        world.beyond_repair = Some(former);
        world.run_until("set aside", |w| w.db().is_quarantined(former));
        world.run_until("deleted", |w| !w.db().replicas.contains_key(&former));
        assert!(is_serving(&world) && world.commit());
    }
}

#[test]
fn a_member_that_was_set_aside_returns_when_the_candidate_is_lost() {
    let (mut world, former) = candidate_without_voter();
    world.beyond_repair = Some(former);
    world.run_until("replaced", |w| w.db().learners().next().is_some());
    world.beyond_repair = None;
    let candidate = world.db().current.primary;
    world.replicas.get_mut(&candidate).unwrap().alive = false;
    world.lose_node(2);
    world.down.remove(&NodeId(3));
    world.run_until("elected", |w| w.db().current.primary == former);
    assert!(world.refused.is_empty() && world.db().epoch.data_loss == 0);
}

#[test]
fn a_member_with_its_former_wal_counts_when_the_candidate_is_lost() {
    let (mut world, former) = candidate_without_voter();
    world.run_until("incomplete", |w| w.db().is_barred(former));
    let candidate = world.db().current.primary;
    world.replicas.get_mut(&candidate).unwrap().alive = false;
    world.lose_node(2);
    world.down.remove(&NodeId(3));
    world.run_until("elected", |w| w.db().current.primary == former);
}

#[test]
fn a_rewind_survives_its_coordinator() {
    let (mut world, former) = candidate_without_voter();
    world.run_until("incomplete", |w| w.db().is_barred(former));
    world.me = NodeId(2);
    assert_eq!(voter_after(&mut world, 10_000), former);
}

#[test]
fn a_last_voter_that_restarts_do_not_repair_is_rebuilt_in_place() {
    for phase in [Phase::Joint, Phase::Stable] {
        let mut world = three_nodes();
        world.lose_node(3);
        world.run_until("one voter", |w| w.db().phase == phase && w.db().current.voters.len() == 1);
        let stuck = *world.db().current.voters.first().unwrap();
        world.replicas.get_mut(&stuck).unwrap().alive = false;
        world.beyond_repair = Some(stuck);
        world.run_until("set aside", |w| w.db().is_quarantined(stuck));
        assert_ne!(voter_after(&mut world, 10_000), stuck);
    }
}

#[test]
fn no_learner_is_set_aside_beside_the_previous_release() {
    let (mut world, _) = candidate_with_divergent_voter();
    world.map.nodes.get_mut(&NodeId(3)).unwrap().version = "0.9.0".into();
    let record = world.db().clone();
    let replica = record.learners().next().unwrap();
    world.apply(&record, DatabaseChange::MarkReplica { replica, state: ReplicaState::Quarantined });
    assert_eq!(*world.db(), record);
}
