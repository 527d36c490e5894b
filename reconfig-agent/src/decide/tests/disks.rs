//! Disks that are full, and nodes on which no copy works.

use super::*;

fn nodes(world: &World) -> BTreeSet<NodeId> {
    world.db().replicas.values().map(|replica| replica.node).collect()
}

fn ids(world: &World) -> BTreeSet<ReplicaId> {
    world.db().replicas.keys().copied().collect()
}

/// It still answers queries, but must not count as a healthy voter.
#[test]
fn a_secondary_whose_disk_is_full_votes_no_more_and_is_replaced() {
    let mut world = World::new(4);
    world.full.insert(NodeId(3));
    let begin = world.now;
    world.run_until("shrunk", |w| w.db().phase == Phase::Stable && w.db().current.voters.len() == 1);
    assert!(world.now - begin < 3_000 && world.commit());
    assert_eq!(nodes(&world).len(), 3, "there may be room again soon");
    world.run_until("replaced", |w| w.is_whole() && !nodes(w).contains(&NodeId(3)));
    assert!(world.commit());
}

#[test]
fn a_copy_in_a_long_recovery_is_not_dropped_to_make_room_for_a_new_one() {
    let mut world = World::new(3);
    let (before, slow) = (ids(&world), *world.db().current.voters.last().unwrap());
    world.replicas.get_mut(&slow).unwrap().alive = false;
    world.run_until("marked down", |w| w.db().replicas[&slow].state != quorate_model::ReplicaState::Up);
    world.replicas.get_mut(&slow).unwrap().alive = true;
    world.recovering.insert(slow);
    let until = world.now + 2 * world.timers.replace_after;
    world.run_until("long past replace_after", |w| w.now > until);
    world.recovering.clear();
    world.run_until("whole", World::is_whole);
    assert_eq!(ids(&world), before);
}

/// Commits are blocked and a node is free, so the replacement does not wait for disk space.
#[test]
fn with_the_other_secondary_lost_a_full_one_is_replaced_at_once() {
    let mut world = World::new(4);
    world.full.insert(NodeId(3));
    world.run_until("shrunk", |w| w.db().phase == Phase::Stable && w.db().current.voters.len() == 1);
    world.lose_node(2);
    let begin = world.now;
    assert!(!world.commit());
    world.run_until("another voter", |w| {
        w.db().phase == Phase::Stable
            && w.db().current.voters.iter().any(|v| w.db().node_of(*v) == Some(NodeId(4)))
    });
    assert!(world.commit());
    assert!(world.now - begin < 5_000, "{} ms", world.now - begin);
}

/// Otherwise it would refuse new sessions until an operator ordered a switchover.
#[test]
fn a_primary_whose_disk_is_full_hands_over_to_one_that_works() {
    let mut world = World::new(4);
    let first = world.db().current.primary;
    world.run_until("settled", |w| w.now > 20_000);
    world.full.insert(NodeId(1));
    world.run_until("switching", |w| matches!(w.db().phase, Phase::Switching { .. }));
    world.run_until("open elsewhere", |w| w.is_open() && w.db().phase == Phase::Stable);
    assert_ne!(world.db().current.primary, first);
    assert!(world.commit());
    world.run_until("whole", |w| w.is_whole() && !nodes(w).contains(&NodeId(1)));
}

#[test]
fn a_new_primary_whose_disk_fills_hands_over_without_a_long_rest() {
    let mut world = World::new(3);
    let begin = world.now;
    world.full.insert(NodeId(1));
    world.run_until("switching", |w| matches!(w.db().phase, Phase::Switching { .. }));
    assert!(world.now - begin < 3_000, "{} ms", world.now - begin);
}

/// No replica is better than another, so the primary does not rotate and nothing is dropped.
#[test]
fn where_all_disks_are_full_everything_stays_until_there_is_room() {
    let mut world = World::new(3);
    world.run_until("settled", |w| w.now > 20_000);
    let (epoch, copies) = (world.db().epoch.term(), ids(&world));
    world.full = (1..=3).map(NodeId).collect();
    let until = world.now + 60_000;
    world.run_until("a minute later", |w| w.now > until);
    assert_eq!((world.db().epoch.term(), ids(&world)), (epoch, copies.clone()));
    world.full.clear();
    world.run_until("whole", World::is_whole);
    assert!(world.commit());
    assert_eq!((world.db().epoch.term(), ids(&world)), (epoch, copies));
}

/// The node on which replicas fail has the lowest load, so load alone would choose it every time.
#[test]
fn a_copy_that_failed_is_tried_elsewhere() {
    let mut world = World::new(5);
    world.broken.insert(NodeId(4));
    world.lose_node(3);
    world.run_until("whole", |w| w.is_whole() && !nodes(w).contains(&NodeId(3)));
    assert!(nodes(&world).contains(&NodeId(5)));
    assert_eq!(world.given_up.len(), 1);
}

#[test]
fn without_another_place_copies_are_tried_less_and_less_often() {
    let mut world = World::new(4);
    world.broken.insert(NodeId(4));
    world.lose_node(3);
    world.run_until("a minute and a half later", |w| w.now > 90_000);
    let tried = world.given_up.len();
    assert!((4..=5).contains(&tried), "{tried} copies");
    world.broken.clear();
    world.run_until("whole", World::is_whole);
}

#[test]
fn a_new_copy_goes_where_there_is_room() {
    for (disks, expected) in [
        (vec![], 4),
        (vec![(4, DiskState::NearlyFull)], 5),
        (vec![(4, DiskState::NearlyFull), (5, DiskState::NearlyFull)], 4),
        (vec![(4, DiskState::NearlyFull), (5, DiskState::Full)], 4),
        (vec![(4, DiskState::Full), (5, DiskState::NearlyFull)], 5),
    ] {
        let mut world = World::new(5);
        world.disks = disks.into_iter().map(|(node, state)| (NodeId(node), disk(state, 0))).collect();
        world.lose_node(3);
        world.run_until("whole", |w| w.is_whole() && !nodes(w).contains(&NodeId(3)));
        assert!(nodes(&world).contains(&NodeId(expected)), "{:?} with {:?}", nodes(&world), world.disks);
    }
}

#[test]
fn an_impaired_copy_is_kept_until_its_successor_works() {
    let mut world = World::new(4);
    world.full.insert(NodeId(3));
    world.run_until("a successor is allocated", |w| nodes(w).contains(&NodeId(4)));
    world.unheard = world.db().replicas_on(NodeId(4)).collect();
    world.run_for(60_000);
    assert_eq!(nodes(&world).len(), 4);
    world.unheard.clear();
    world.run_until("replaced", |w| w.is_whole() && !nodes(w).contains(&NodeId(3)));
}

#[test]
fn an_impaired_primary_is_not_marked_down() {
    let mut world = World::new(3);
    world.full = (1..=3).map(NodeId).collect();
    world.run_for(10_000);
    for (id, replica) in &world.db().replicas {
        assert_eq!(replica.state == ReplicaState::Up, *id == world.db().current.primary, "{id}");
    }
}

/// A replica can be elected while it is still marked down.
#[test]
fn a_healthy_primary_is_marked_up_again() {
    let mut world = World::new(3);
    let d = world.db().clone();
    let (replica, state) = (d.current.primary, ReplicaState::Down { since_ms: 0 });
    world.apply(&d, DatabaseChange::MarkReplica { replica, state });
    assert_eq!(world.db().replicas[&replica].state, state);
    world.run_until("up", |w| w.db().replicas[&replica].state == ReplicaState::Up);
}

/// The failed successor occupies the only node on which the impaired copy can be replaced.
#[test]
fn a_failed_copy_is_dropped_while_an_impaired_one_is_kept() {
    let mut world = World::new(4);
    world.full.insert(NodeId(3));
    world.broken.insert(NodeId(4));
    world.run_until("the successor has failed", |w| w.given_up.len() == 2);
    world.broken.clear();
    world.run_until("replaced", |w| w.is_whole() && !nodes(w).contains(&NodeId(3)));
}

#[test]
fn a_primary_whose_disk_fills_during_a_change_of_voters_is_replaced() {
    let mut world = World::new(3);
    let first = world.db().current.primary;
    world.full.insert(NodeId(3));
    world.run_until("shrunk", |w| w.db().phase == Phase::Stable && w.db().current.voters.len() == 1);
    world.full = [NodeId(1)].into();
    world.unwritable = world.full.clone();
    world.run_until("a voter is being added", |w| w.db().phase == Phase::Joint);
    world.run_until("open elsewhere", |w| w.db().phase == Phase::Stable && w.db().current.primary != first);
    assert!(world.commit());
}

#[test]
fn a_primary_whose_disk_stays_full_yields_to_its_only_voter_if_another_can_be_built() {
    for (count, fault, expected) in [(5, None, 2), (5, Some(NodeFault::StaleMap), 2), (3, None, 1)] {
        let mut world = World::new(count);
        world.timers.replace_after = 300_000;
        world.run_for(10_000);
        world.lose_node(3);
        world.run_for(3_000);
        world.full.insert(NodeId(1));
        world.disks.insert(NodeId(1), disk(DiskState::Full, 100));
        world.verdicts.faults.extend(fault.map(|fault| (NodeId(1), fault)));
        world.run_for(world.timers.quorum_lost_after / 2);
        assert_eq!(world.db().primary_node(), Some(NodeId(1)));
        world.run_for(40_000);
        assert_eq!(world.db().primary_node(), Some(NodeId(expected)), "{fault:?}");
        assert!(world.is_open(), "{fault:?}");
    }
}

pub(super) fn disk(state: DiskState, used_percent: u64) -> quorate_model::DiskReport {
    let (total_bytes, free_bytes) = (100 << 30, (100 - used_percent) << 30);
    quorate_model::DiskReport { directory: String::new(), keeps: Vec::new(), total_bytes, free_bytes, state }
}

#[test]
fn a_disk_beyond_its_limit_gets_a_copy_only_if_commits_wait_for_one() {
    let mut world = World::new(4);
    world.disks.insert(NodeId(4), disk(DiskState::Healthy, 81));
    world.lose_node(3);
    world.run_for(2 * world.timers.replace_after);
    assert!(nodes(&world).contains(&NodeId(3)) && !nodes(&world).contains(&NodeId(4)));
    world.lose_node(2);
    world.run_until("a copy on n4", |w| nodes(w).contains(&NodeId(4)));
}
