//! Races between orders and the reconciler. A decision that waited for a lock or for the instance must be
//! checked again, because the replica may have been elected meanwhile.
#![allow(clippy::unwrap_used)]

mod fixture;
mod queueing;

use super::fencing::route;
use super::host::StandbyTunnel;
use crate::decide::{OrderAction, OrderError};
use crate::instance::PostmasterState;
use fixture::{DATABASE, ME, OTHER, THIRD, World, epoch};
use quorate_model::{
    Configuration, Epoch, InstanceRole, Lsn, NodeId, OperationState, Phase, Position, ReplicaId, RunState,
    Timeline,
};
use std::time::{Duration, Instant};

/// The attachment to another primary, of term 2.
fn attach() -> OrderAction {
    OrderAction::Attach { primary: OTHER, node: fixture::node_of(OTHER), history: fixture::history() }
}

/// In term 1 this replica was primary. Its demotion, of term 2, waits for another change of the instance; before it may
/// go on, this replica is elected in term 3.
#[tokio::test]
async fn a_late_demotion_leaves_a_primary_that_was_elected_since_alone() {
    let world = World::new();
    world.is_primary();
    let busy = world.replica.changing.lock().await;
    let late = world.order(2, attach());
    world.promised(2).await;
    let elected = world.order(3, fixture::promotion());
    world.promised(3).await;
    drop(busy);
    assert!(late.await.unwrap().is_err());
    elected.await.unwrap().unwrap();
    assert_eq!(world.instance.stops(), 0);
    assert_eq!(world.replica.state().leading, Some(epoch(3)));
}

/// The reconciler's own demotion, by the map of term 2.
#[tokio::test]
async fn a_delayed_reconciler_does_not_demote_a_new_primary() {
    let world = World::new();
    world.is_primary();
    let busy = world.replica.changing.lock().await;
    let reconciler = world.look(None);
    fixture::let_tasks_run().await;
    world.order_waits(3, fixture::promotion()).await;
    drop(busy);
    let _ = reconciler.await.unwrap();
    world.settled(3).await;
    assert_eq!(world.instance.stops(), 0);
}

/// It was demoted while a second demotion waited, and follows by now.
#[tokio::test]
async fn who_was_demoted_already_is_not_stopped_again() {
    let world = World::new();
    world.is_primary();
    let busy = world.replica.changing.lock().await;
    let late = world.order(2, attach());
    world.promised(2).await;
    {
        let mut state = world.replica.state();
        state.stopped("demoted");
        state.started();
    }
    drop(busy);
    assert!(late.await.unwrap().is_err());
    assert_eq!(world.instance.stops(), 0);
}

/// A hung standby recovers and is elected while its stop waits for the lock.
#[tokio::test]
async fn a_secondary_that_was_hung_is_not_stopped_as_a_primary() {
    let world = World::new();
    world.is_standby();
    world.instance.set(PostmasterState::Hung { pid: 1 });
    let busy = world.replica.changing.lock().await;
    let reconciler = world.look(Some(60));
    fixture::let_tasks_run().await;
    world.order_waits(3, fixture::promotion()).await;
    world.instance.set(PostmasterState::Running { pid: 1 });
    drop(busy);
    reconciler.await.unwrap().unwrap();
    world.settled(3).await;
    assert_eq!(world.instance.stops(), 0);
}

#[tokio::test]
async fn a_hung_primary_is_restarted_only_after_its_fence() {
    let world = World::leading();
    world.instance.set(PostmasterState::Hung { pid: 1 });
    world.look(Some(60)).await.unwrap().unwrap();
    assert_eq!(world.instance.stops(), 0);
    world.update_record(|record| {
        record.epoch = epoch(3);
        record.phase = Phase::Electing { coordinator: NodeId(1) };
    });
    world.order(3, OrderAction::Fence).await.unwrap().unwrap();
    world.look(Some(4)).await.unwrap().unwrap();
    assert_eq!(world.instance.stops(), 1);
    assert_eq!(world.replica.state().role, InstanceRole::Standby);
}

/// A slow check against the history of term 2 sees WAL written in term 3.
#[tokio::test]
async fn a_late_check_of_the_log_makes_no_primary_divergent() {
    let world = World::new();
    world.is_standby();
    let end = Position { epoch: epoch(1), lsn: quorate_model::Lsn(900), timeline: Timeline(1) };
    let position = world.instance.hold_position(end);
    let late = world.order(2, attach());
    world.promised(2).await;
    position.reached().await;
    world.order(3, fixture::promotion()).await.unwrap().unwrap();
    position.release();
    assert!(late.await.unwrap().is_err());
    assert_eq!(world.replica.state().run, RunState::Running);
    assert_eq!(world.replica.state().role, InstanceRole::Primary);
}

/// The WAL is still a prefix when the attachment arrives, and is none once the older promotion has ended.
#[tokio::test]
async fn a_replica_is_not_attached_during_an_older_promotion() {
    let world = World::new();
    world.is_standby();
    let promotion = world.instance.hold_promotion();
    let late = world.order(1, fixture::promotion());
    promotion.reached().await;
    let attachment = world.order(2, attach());
    world.promised(2).await;
    fixture::let_tasks_run().await;
    promotion.release();
    assert!(late.await.unwrap().is_err());
    assert!(attachment.await.unwrap().is_err());
    assert_eq!((world.tunnel.attached(), world.instance.stops()), (0, 1));
    assert!(world.replica.state().needs_check(epoch(2)));
}

/// PostgreSQL may finish a promotion that the agent has given up.
#[tokio::test]
async fn a_replica_whose_promotion_failed_is_restarted_before_it_follows() {
    let world = World::new();
    world.is_standby();
    world.instance.set(PostmasterState::Hung { pid: 1 });
    assert!(world.order(1, fixture::promotion()).await.unwrap().is_err());
    world.instance.set(PostmasterState::Running { pid: 1 });
    world.look(None).await.unwrap().unwrap();
    assert_eq!((world.tunnel.attached(), world.instance.stops()), (0, 1));
    world.is_standby();
    world.order(2, attach()).await.unwrap().unwrap();
    assert_eq!(world.tunnel.attached(), 1);
}

/// The history goes on before the record in which its WAL ends.
#[tokio::test]
async fn a_torn_log_follows_after_what_is_torn_was_taken_off() {
    let world = World::new();
    world.is_standby();
    world.instance.tear(true);
    assert!(world.order(2, attach()).await.unwrap().is_err());
    assert_eq!((world.instance.taken_off(), world.tunnel.attached()), (1, 0));
    world.order(2, attach()).await.unwrap().unwrap();
    assert_eq!((world.instance.taken_off(), world.tunnel.attached()), (1, 1));
}

/// The primary was elected again, and its WAL goes on with the rest of the record.
#[tokio::test]
async fn a_record_that_goes_on_is_not_taken_off() {
    let world = World::new();
    world.is_standby();
    world.instance.tear(true);
    let history = fixture::history()[..1].to_vec();
    let again = OrderAction::Attach { primary: OTHER, node: fixture::node_of(OTHER), history };
    world.order(2, again).await.unwrap().unwrap();
    assert_eq!((world.instance.taken_off(), world.tunnel.attached()), (0, 1));
}

/// The replica is repaired and follows while a second repair waits. The WAL after the old end may be
/// acknowledged by then.
#[tokio::test]
async fn nothing_is_taken_off_who_follows_by_now() {
    let world = World::new();
    world.is_standby();
    world.instance.tear(true);
    let busy = world.replica.changing.lock().await;
    let late = world.order(2, attach());
    fixture::let_tasks_run().await;
    world.instance.tear(false);
    world.order(2, attach()).await.unwrap().unwrap();
    // As it looks while a long record is streamed.
    world.instance.tear(true);
    drop(busy);
    assert!(late.await.unwrap().is_err());
    assert_eq!((world.instance.taken_off(), world.tunnel.attached()), (0, 1));
}

/// A standby is elected during the check that finds its WAL missing on the primary.
#[tokio::test]
async fn a_late_check_for_missing_wal_fails_no_primary() {
    let world = World::new();
    world.is_standby();
    let complaints = world.instance.hold_wal_check();
    let reconciler = world.look(None);
    complaints.reached().await;
    world.order(3, fixture::promotion()).await.unwrap().unwrap();
    complaints.release();
    reconciler.await.unwrap().unwrap();
    assert_eq!(world.replica.state().run, RunState::Running);
}

/// A copy is to be made from the primary of term 2 by a replica that term 3 has fenced.
#[tokio::test]
async fn nobody_who_was_fenced_is_attached_to_an_older_primary() {
    let world = World::new();
    world.order(3, OrderAction::Fence).await.unwrap().unwrap();
    let route = route(&world.record()).unwrap();
    assert!(world.replica.attach(route.clone()).await.is_err());
    assert!(world.replica.attach_rewind(route).await.is_err());
    assert_eq!(world.tunnel.attached(), 0);
}

/// Late or repeated orders of term 2 arrive during a base backup. The reconciler waits for the backup and
/// would not reopen a cut tunnel.
#[tokio::test]
async fn orders_of_its_term_leave_a_copy_its_tunnel() {
    let world = World::learner();
    let seed = world.instance.hold_seed();
    let reconciler = world.look(None);
    seed.reached().await;
    let route = route(&world.record()).unwrap();
    world.order(2, OrderAction::Fence).await.unwrap().unwrap();
    assert!(world.order(2, attach()).await.unwrap().is_err(), "it has no log yet");
    assert_eq!(world.tunnel.status().route, Some(route));
    seed.release();
    reconciler.await.unwrap().unwrap();
    assert_eq!(world.replica.state().run, RunState::Running);
}

/// The next term's fence ends it.
#[tokio::test]
async fn a_fence_cuts_a_copy_from_an_older_primary() {
    let world = World::learner();
    let seed = world.instance.hold_seed();
    let reconciler = world.look(None);
    seed.reached().await;
    world.order(3, OrderAction::Fence).await.unwrap().unwrap();
    assert_eq!(world.tunnel.status().route, None);
    reconciler.abort();
}

/// The primary has removed WAL that the rewound replica needs. The failure must not wait for the start's
/// deadline.
#[tokio::test]
async fn a_rewound_copy_whose_log_is_gone_has_failed() {
    let world = World::divergent();
    let complaints = world.instance.hold_wal_check();
    let reconciler = world.look(None);
    complaints.reached().await;
    assert_eq!(world.replica.state().run, RunState::Rewinding);
    complaints.release();
    assert!(reconciler.await.unwrap().is_err());
    assert!(world.replica.state().is_failed());
    assert_eq!(world.tunnel.status().route, None);
}

/// An operation's replaced executor is refused, whether the node learnt of the replacement from an order or
/// from the map (safety:steps-once).
#[tokio::test]
async fn the_orders_of_a_replaced_executor_change_nothing() {
    let world = World::new();
    world.is_standby();
    world.fence_for(3, 8, 2).await.unwrap();
    for (operation, attempt) in [(8, 1), (7, 5)] {
        let late = world.fence_for(4, operation, attempt).await;
        assert!(matches!(late, Err(OrderError::Superseded { attempt: 2, .. })), "{late:?}");
    }
    world.fence_for(3, 8, 2).await.unwrap();
    world.record_operation(8, 3, OperationState::Running);
    let late = world.fence_for(4, 8, 2).await;
    assert!(matches!(late, Err(OrderError::Superseded { attempt: 3, .. })), "{late:?}");
    world.record_operation(9, 1, OperationState::Done);
    assert!(matches!(world.fence_for(4, 9, 1).await, Err(OrderError::Superseded { .. })), "it has ended");
    assert_eq!(world.replica.state().promise(), epoch(3), "none of them was promised");
    world.fence_for(4, 8, 3).await.unwrap();
    assert_eq!(world.replica.state().promise(), epoch(4));
}

const LATER: u64 = u64::MAX;

/// The primary of term 1 was cut off before this node got a copy of its own from that of term 2. It still asks for leases.
#[tokio::test]
async fn a_new_copy_grants_nothing_to_a_deposed_primary() {
    let world = World::learner();
    let seed = world.instance.hold_seed();
    let reconciler = world.look(None);
    seed.reached().await;
    seed.release();
    reconciler.await.unwrap().unwrap();
    assert!(!world.agent.grant_lease(DATABASE, Some(ME), epoch(1), LATER));
    assert!(!world.agent.grant_lease(DATABASE, None, epoch(1), LATER));
    assert!(world.agent.grant_lease(DATABASE, Some(ME), epoch(2), LATER));
}

/// As above, for a copy that was there before and that no order has reached.
#[tokio::test]
async fn who_follows_by_its_keeper_has_promised_the_term() {
    let world = World::new();
    world.is_standby();
    assert!(world.agent.grant_lease(DATABASE, Some(ME), epoch(1), LATER), "it knows of no newer");
    world.look(None).await.unwrap().unwrap();
    assert_eq!(world.tunnel.attached(), 1);
    assert!(!world.agent.grant_lease(DATABASE, Some(ME), epoch(1), LATER));
}

/// A replica does not know the promises of earlier replicas on its node.
#[tokio::test]
async fn a_lease_is_granted_by_the_replica_that_is_asked_or_by_nobody() {
    let world = World::new();
    world.is_standby();
    for other in [ReplicaId(ME.0 - 1), ReplicaId(ME.0 + 1)] {
        assert!(!world.agent.grant_lease(DATABASE, Some(other), epoch(2), LATER));
    }
    assert!(world.agent.grant_lease(DATABASE, Some(ME), epoch(2), LATER));
}

/// The ring's thread must never block.
#[tokio::test]
async fn a_promise_that_is_being_written_is_not_waited_for() {
    let world = World::new();
    world.is_standby();
    let disk = world.disk.hold();
    let fence = world.order(3, OrderAction::Fence);
    disk.reached().await;
    assert!(!world.agent.grant_lease(DATABASE, Some(ME), epoch(2), LATER), "it has begun");
    assert!(!fence.is_finished(), "it is not on disk");
    // A newer promise overtakes it without waiting.
    world.order(4, OrderAction::Fence).await.unwrap().unwrap();
    disk.release();
    let late = fence.await.unwrap();
    assert!(matches!(late, Err(OrderError::Promised { promise, .. }) if promise == epoch(4)), "{late:?}");
}

/// The voter that had granted the lease is being taken out.
#[tokio::test]
async fn a_lease_ends_with_the_vote_that_it_rests_on() {
    let world = World::leading();
    world.agent.lease_granted(DATABASE, epoch(2), OTHER, 100);
    assert_eq!(world.gate.lease(), Some(100));
    let narrow = Epoch::new(0, 2, 1);
    let barrier = OrderAction::Barrier {
        sync_names: "ANY 1 (r3)".to_owned(),
        allowed: [THIRD].into(),
        uuid: uuid::Uuid::nil(),
    };
    world.order_of(narrow, barrier).await.unwrap().unwrap();
    assert_eq!(world.gate.lease(), None, "by the barrier's end it does not count");
    world.agent.lease_granted(DATABASE, epoch(2), THIRD, 90);
    assert_eq!(world.gate.lease(), None, "this node's map is older than the barrier");
    world.update_record(|record| {
        record.epoch = narrow;
        record.current = Configuration::new(ME, [THIRD], 1);
    });
    world.look(None).await.unwrap().unwrap();
    assert_eq!(world.gate.lease(), Some(90));
}

/// It was elected again with fewer voters, and its map still shows the election.
#[tokio::test]
async fn nobody_confirms_by_the_record_of_the_election() {
    let world = World::leading();
    assert!(world.agent.confirm(DATABASE, epoch(2)).await);
    world.update_record(|record| record.phase = Phase::Electing { coordinator: NodeId(1) });
    assert!(!world.agent.confirm(DATABASE, epoch(2)).await);
}

#[tokio::test]
async fn a_wait_for_the_quorum_outlasts_a_map_that_lags() {
    let world = World::leading();
    *world.tunnel.flushes.lock() = [(OTHER, Lsn(9)), (THIRD, Lsn(9))].into();
    world.update_record(|record| record.phase = Phase::Electing { coordinator: NodeId(1) });
    let wait = |limit| Box::pin(world.agent.on_quorum(DATABASE, epoch(2), Lsn(9), limit));
    assert!(!wait(Duration::from_millis(1)).await);
    let mut waiting = wait(Duration::from_secs(60));
    assert!(futures::poll!(&mut waiting).is_pending());
    world.update_record(|record| record.phase = Phase::Stable);
    assert_eq!(futures::poll!(waiting), std::task::Poll::Ready(true));
}

#[tokio::test]
async fn the_tunnels_forget_a_dropped_database_after_its_wal_is_counted() {
    let world = World::leading();
    world.agent.count_wal_from(&world.replica, epoch(2), Lsn(2));
    world.tunnel.flushes.lock().insert(OTHER, Lsn(9));
    world.update_record(|record| record.phase = Phase::Dropping);
    world.look(None).await.unwrap().unwrap();
    assert_eq!(world.agent.acknowledged(DATABASE), None);
    assert_eq!(world.agent.take_written_wal(), [(DATABASE, 7)].into());
}

#[tokio::test]
async fn a_streaming_standby_is_reconciled_only_after_a_change() {
    let world = World::new();
    world.is_standby();
    world.tunnel.streaming.send_replace(Some(epoch(2)));
    let reconciler = tokio::spawn(world.agent.clone().run_reconciler(world.replica.clone()));
    // Longer than the interval of a standby with unfinished work.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    fixture::let_tasks_run().await;
    assert_eq!(world.tunnel.attached(), 1);
    world.update_record(|record| record.version += 1);
    fixture::let_tasks_run().await;
    assert_eq!(world.tunnel.attached(), 2);
    world.tunnel.streaming.send_replace(None);
    fixture::let_tasks_run().await;
    assert!(world.tunnel.attached() > 2);
    reconciler.abort();
}

/// Stopping an instance exposes commits that still wait for their quorum.
#[tokio::test]
async fn a_daemon_that_ends_lets_nothing_out_and_ships_the_log() {
    let world = World::leading();
    let reconciler = tokio::spawn(world.agent.clone().run_reconciler(world.replica.clone()));
    fixture::let_tasks_run().await;
    world.deeds.take();
    world.agent.0.stop.cancel();
    reconciler.await.unwrap();
    assert_eq!(world.deeds.take(), ["drop lease", "hold", "stop", "cut"]);
    assert!(world.order(2, OrderAction::Open).await.unwrap().is_err(), "no late order opens it again");
}

/// A promotion restarts the instance twice: the first start exits, and the second outlasts its deadline.
#[tokio::test]
async fn a_postmaster_left_by_a_failed_restart_comes_back_as_a_standby() {
    let world = World::new();
    world.is_primary();
    let promotion = world.replica.changing.lock().await;
    world.instance.set(PostmasterState::Exited { reason: "bad settings".to_owned(), at: Instant::now() });
    let reconciler = world.look(None);
    fixture::let_tasks_run().await;
    world.instance.set(PostmasterState::Running { pid: 2 });
    drop(promotion);
    reconciler.await.unwrap().unwrap();
    assert_eq!(world.instance.stops(), 1);
    world.look(None).await.unwrap().unwrap();
    assert_eq!(world.replica.state().role, InstanceRole::Standby);
}
