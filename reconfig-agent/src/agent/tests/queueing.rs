//! Replicas in the node's work queue.

use super::fixture::{ME, THIRD, World, epoch, let_tasks_run, node_of};
use crate::agent::heavy_work::release_start_place;
use crate::decide::OrderAction;
use crate::instance::PostmasterState;
use quorate_model::{Configuration, OperationId, OperationState, Phase, ReplicaState, RunState};
use quorate_tasks::{MAX_WAITING_WORK, WorkKind, WorkTicket};

fn occupy(world: &World, kinds: &[WorkKind], count: usize) -> Vec<WorkTicket> {
    let submit = |kind| world.agent.work_queue().submit(kind, Default::default()).unwrap();
    kinds.repeat(count).into_iter().map(submit).collect()
}

#[tokio::test]
async fn a_rebuild_waits_only_until_commits_depend_on_it() {
    let world = World::learner();
    let _busy = occupy(&world, &WorkKind::ALL, 10);
    let seed = world.instance.hold_seed();
    let reconciler = world.look(None);
    let_tasks_run().await;
    let details = world.agent.reports().remove(0).details;
    assert_eq!((details.is_queued, details.since_progress_ms), (true, Some(0)));
    assert_eq!(world.tunnel.attached(), 0);
    world.order(2, OrderAction::Fence).await.unwrap().unwrap();

    world.update_record(|record| {
        record.replicas.get_mut(&THIRD).unwrap().state = ReplicaState::Down { since_ms: 0 }
    });
    seed.reached().await;
    seed.release();
    reconciler.await.unwrap().unwrap();
    let report = world.agent.reports().remove(0);
    assert_eq!((report.run, report.details.since_progress_ms), (RunState::Running, None));
}

#[tokio::test]
async fn the_wait_for_a_rewind_counts_from_the_first_finding_of_divergence() {
    let world = World::learner();
    world.is_standby();
    for is_first in [true, false] {
        world.replica.state().progress_at = None;
        world.replica.set_divergent(epoch(2), &Default::default()).unwrap();
        let report = world.agent.reports().remove(0);
        assert_eq!(report.details.since_progress_ms.is_some(), is_first);
    }
}

#[tokio::test]
async fn a_dropped_replica_leaves_the_queue() {
    let world = World::learner();
    let _busy = occupy(&world, &[WorkKind::Rebuild], 1);
    world.instance.hold_seed();
    let reconciler = world.look(None);
    let_tasks_run().await;
    assert_eq!(world.agent.work_queue().load(WorkKind::Rebuild).waiting, 1);
    world.update_record(|record| _ = record.replicas.remove(&ME));
    reconciler.await.unwrap().unwrap();
    assert_eq!(world.agent.work_queue().load(WorkKind::Rebuild).waiting, 0);
}

#[tokio::test]
async fn a_needed_start_passes_other_work_and_a_restart_passes_all() {
    let world = World::new();
    for kinds in [&WorkKind::ALL[1..], &WorkKind::ALL[..]] {
        let _busy = occupy(&world, kinds, 10);
        world.instance.set(PostmasterState::Down);
        let reconciler = world.look(None);
        let_tasks_run().await;
        assert!(reconciler.is_finished());
        assert!(world.replica.instance.process().borrow().is_live());
    }
}

#[tokio::test]
async fn a_first_start_keeps_its_place_until_the_replica_streams() {
    let world = World::new();
    world.instance.set(PostmasterState::Down);
    world.look(None).await.unwrap().unwrap();
    let record = world.agent.map().databases[&world.replica.database].clone();
    for (is_streaming, running) in [(false, 1), (true, 0)] {
        release_start_place(&world.replica, Some(&record), is_streaming, false);
        assert_eq!(world.agent.work_queue().load(WorkKind::QuorumStart).running, running);
    }
}

#[tokio::test]
async fn a_first_start_keeps_its_place_through_a_slow_election_only_under_overload() {
    let world = World::new();
    world.instance.set(PostmasterState::Down);
    world.look(None).await.unwrap().unwrap();
    let record = world.agent.map().databases[&world.replica.database].clone();
    world.replica.state().start_place.as_mut().unwrap().1 -= std::time::Duration::from_secs(30);
    for (is_overloaded, running) in [(true, 1), (false, 0)] {
        release_start_place(&world.replica, Some(&record), false, is_overloaded);
        assert_eq!(world.agent.work_queue().load(WorkKind::QuorumStart).running, running);
    }
}

#[tokio::test]
async fn a_restarted_primary_is_urgent_only_once_its_election_has_begun() {
    let world = World::new();
    world.update_record(|record| record.current = Configuration::new(ME, [THIRD], 1));
    let _busy = occupy(&world, &[WorkKind::Start], 10);
    world.instance.set(PostmasterState::Down);
    let reconciler = world.look(None);
    let_tasks_run().await;
    assert!(!reconciler.is_finished());
    world.update_record(|record| record.phase = Phase::Electing { coordinator: node_of(THIRD) });
    let_tasks_run().await;
    assert!(reconciler.is_finished());
}

#[tokio::test]
async fn a_new_secondary_takes_no_place_before_its_primary_exists() {
    let world = World::new();
    world.record_operation(9, 1, OperationState::Running);
    world.update_record(|record| {
        record.phase = Phase::Creating;
        record.operation = Some(OperationId(9));
    });
    world.instance.hold_seed();
    let reconciler = world.look(None);
    let_tasks_run().await;
    assert_eq!(world.replica.state().run, RunState::Building);
    assert_eq!(world.agent.work_queue().load(WorkKind::CreationCopy).running, 0);
    reconciler.abort();
}

#[tokio::test]
async fn a_creation_beyond_the_longest_queue_fails() {
    let world = World::new();
    world.update_record(|record| {
        record.phase = Phase::Creating;
        record.current = Configuration::new(ME, [THIRD], 1);
    });
    let _busy = occupy(&world, &[WorkKind::Creation], MAX_WAITING_WORK + 2);
    world.instance.hold_seed();
    world.look(None).await.unwrap().unwrap();
    assert!(world.replica.state().is_failed());
}
