//! Forced recovery increments the data-loss epoch and leaves the database read-only until it has a second
//! replica.

use super::*;

/// r1 of n1 (the primary) and r3 of n3 are gone; r2 of n2 alone is no cover.
fn without_quorum() -> World {
    let mut world = World::new(4);
    world.run_until("idle", |w| w.db().operation.is_none());
    assert!(world.commit());
    world.lose_node(1);
    world.lose_node(3);
    world.run_until("lost", |w| matches!(w.db().phase, Phase::QuorumLost { .. }));
    world
}

pub(super) fn force(world: &mut World, candidate: Option<NodeId>) -> Result<CommandResult, CommandError> {
    let (database, now_ms) = (world.id, world.now);
    world.map.apply(Command::BeginForceRecover { database, candidate, now_ms })
}

#[test]
fn a_healthy_database_refuses_a_forced_recovery() {
    let mut world = World::new(4);
    let refused = force(&mut world, None);
    assert!(matches!(refused, Err(CommandError::WrongPhase(_))), "{refused:?}");
}

#[test]
fn a_forced_recovery_is_read_only_until_a_second_copy_exists_and_the_lost_never_count_again() {
    let mut world = without_quorum();
    let lost: Vec<ReplicaId> =
        [1, 3].iter().flat_map(|n| world.db().replicas_on(NodeId(*n)).collect::<Vec<_>>()).collect();
    let before = world.db().epoch;
    force(&mut world, None).unwrap();
    world.run_until("open", |w| w.is_open() && w.db().phase == Phase::Stable);
    assert_eq!(world.db().epoch.data_loss, before.data_loss + 1, "safety:loss-by-order-only");
    assert_eq!(world.db().primary_node(), Some(NodeId(2)));
    assert!(world.db().is_read_only());
    assert!(!world.commit(), "nobody could hold it");
    assert!(lost.iter().all(|r| world.db().is_quarantined(*r)));
    world.run_until("two copies", |w| w.is_open() && w.db().phase == Phase::Stable && !w.db().is_read_only());
    assert!(world.commit());
    // They come back: they are neither started nor counted, whatever they hold.
    world.down.clear();
    for _ in 0..2_000 {
        world.step();
    }
    assert!(lost.iter().all(|r| world.db().is_quarantined(*r) && !world.db().members().contains(r)));
    assert_eq!(world.db().copies().count(), 3);
    assert!(
        world.map.operations.values().all(|o| o.state == OperationState::Done),
        "{:?}",
        world.map.operations
    );
}

#[test]
fn a_recovery_survives_the_loss_of_its_executor_after_every_step() {
    for lost_after in 1..40 {
        let mut world = without_quorum();
        let Ok(CommandResult::Operation { id, .. }) = force(&mut world, None) else { panic!() };
        for _ in 0..lost_after {
            world.step();
        }
        world.replace_coordinator();
        world.run_until("recovered", |w| w.operation(id).state.is_over());
        assert_eq!(world.operation(id).state, OperationState::Done, "lost after {lost_after}");
        assert_eq!(world.db().epoch.data_loss, 1, "lost after {lost_after}: once");
        world.run_until("two copies", |w| w.is_open() && !w.db().is_read_only());
        assert!(world.commit());
    }
}

#[test]
fn the_quarantined_go_only_by_an_order() {
    let mut world = without_quorum();
    force(&mut world, Some(NodeId(2))).unwrap();
    world.run_until("open", |w| w.is_open() && w.db().phase == Phase::Stable);
    let lost = world.db().replicas.keys().copied().find(|r| world.db().is_quarantined(*r)).unwrap();
    let d = world.db().clone();
    for change in [
        DatabaseChange::MarkReplica { replica: lost, state: ReplicaState::Up },
        DatabaseChange::Join { current: Configuration::new(d.current.primary, [lost], 1) },
    ] {
        let refused = world.map.apply(Command::Reconfigure { database: d.id, version: d.version, change });
        assert!(matches!(refused, Err(CommandError::Unsafe(_))), "{refused:?}");
    }
    let change = DatabaseChange::DropReplica { replica: lost };
    world.map.apply(Command::Reconfigure { database: d.id, version: d.version, change }).unwrap();
    assert!(!world.db().replicas.contains_key(&lost));
}

/// Enough replicas return in time, so no data is given up.
#[test]
fn a_quorum_that_comes_back_makes_the_recovery_unnecessary() {
    let mut world = without_quorum();
    world.down.remove(&NodeId(3));
    force(&mut world, None).unwrap();
    world.run_until("open", |w| w.is_open() && w.db().phase == Phase::Stable && w.db().operation.is_none());
    assert_eq!(world.db().epoch.data_loss, 0);
    let operation = world.map.operations.values().next_back().unwrap();
    assert!(matches!(operation.state, OperationState::Failed(_)), "{operation:?}");
}

#[test]
fn a_named_candidate_that_does_not_answer_is_refused_with_the_reason() {
    let mut world = without_quorum();
    force(&mut world, Some(NodeId(3))).unwrap();
    world.run_until("refused", |w| w.db().operation.is_none());
    let OperationState::Failed(reason) = &world.map.operations.values().next_back().unwrap().state else {
        panic!()
    };
    assert!(reason.contains("n3 does not say"), "{reason}");
    assert_eq!(world.db().epoch.data_loss, 0);
}

#[test]
fn a_suspected_node_that_answers_keeps_its_primary() {
    let mut world = World::new(4);
    let reports = world.reports();
    let view = ClusterView {
        verdicts: &quorate_model::NodeVerdicts::new(),
        troubles: Default::default(),
        me: world.me,
        now_ms: world.now,
        unix_ms: world.now,
        leading_since_ms: 0,
        map: &world.map,
        down: &world.down,
        disks: &world.disks,
        reports: &reports,
        timers: &world.timers,
        claims: &world.claims,
    };
    let primary = world.db().primary_node().unwrap();
    assert!(failover::suspected(&view, world.db(), primary, NodeId(4)).is_some());
    assert!(failover::suspected(&view, world.db(), NodeId(4), NodeId(4)).is_none());
}

/// r2 is primary since a failover, and r1 is being rewound, when r2 and r3 are lost for good.
#[test]
fn an_incomplete_copy_recovers_when_no_other_is_left() {
    let mut world = World::new(3);
    world.run_until("idle", |w| w.db().operation.is_none());
    let survivor = world.db().replicas_on(NodeId(1)).next().unwrap();
    world.lose_node(1);
    world.run_until("failed over", |w| w.is_open() && w.db().phase == Phase::Stable);
    let record = world.db().clone();
    let floor = world.replicas[&survivor].position;
    let state = ReplicaState::Incomplete { floor };
    world.apply(&record, DatabaseChange::MarkReplica { replica: survivor, state });
    assert!(world.db().is_barred(survivor));
    world.down.clear();
    world.lose_node(2);
    world.lose_node(3);
    world.run_until("lost", |w| matches!(w.db().phase, Phase::QuorumLost { .. }));
    let Ok(CommandResult::Operation { id, .. }) = force(&mut world, None) else { panic!() };
    world.run_until("recovered", |w| w.operation(id).state.is_over());
    assert_eq!(world.operation(id).state, OperationState::Done);
    assert_eq!((world.db().current.primary, world.db().epoch.data_loss), (survivor, 1));
    assert!(world.refused.is_empty(), "{:?}", world.refused);
}

/// Even if the incomplete replica reports a higher position.
#[test]
fn a_complete_survivor_goes_before_an_incomplete_one() {
    let mut world = without_quorum();
    let complete = world.db().replicas_on(NodeId(2)).next().unwrap();
    let incomplete = world.db().replicas_on(NodeId(4)).next();
    assert_eq!(incomplete, None);
    let record = world.db().clone();
    world.apply(&record, DatabaseChange::AllocateReplica { node: NodeId(4) });
    let incomplete = world.db().replicas_on(NodeId(4)).next().unwrap();
    let floor = Position::default();
    let record = world.db().clone();
    world.apply(
        &record,
        DatabaseChange::MarkReplica { replica: incomplete, state: ReplicaState::Incomplete { floor } },
    );
    world.step();
    let mut further = world.replicas[&complete].clone();
    further.position.lsn.0 += 100;
    world.replicas.insert(incomplete, further);
    force(&mut world, None).unwrap();
    world.run_until("open", |w| w.is_open() && w.db().phase == Phase::Stable);
    assert_eq!(world.db().current.primary, complete);
    assert!(world.db().is_quarantined(incomplete), "it is kept as it is");
}

/// The map accepts the change only from the current attempt of a forced recovery (safety:loss-by-order-only).
#[test]
fn nothing_but_an_operators_order_recovers_by_force() {
    let mut world = without_quorum();
    let record = world.db().clone();
    let coordinator = record.phase.coordinator().unwrap();
    let survivor = record.replicas_on(NodeId(2)).next().unwrap();
    let quarantined = record.replicas.keys().copied().filter(|r| *r != survivor).collect();
    let (database, version) = (world.id, record.version);
    let change = DatabaseChange::Recover { coordinator, survivor, quarantined };
    let bare = Command::Reconfigure { database, version, change: change.clone() };
    let advance = |operation, attempt, version| Command::Advance {
        operation,
        attempt,
        step: OperationStep::Recovering { survivor },
        change: Some((version, change.clone())),
        now_ms: 0,
    };
    // Tried without an operation, and with an ended and a running operation of another kind.
    assert!(matches!(world.map.apply(bare.clone()), Err(CommandError::Unsafe(_))));
    let created = *world.map.operations.keys().next().unwrap();
    let attempt = world.operation(created).attempt;
    assert!(world.map.apply(advance(created, attempt, version)).is_err());
    world.map.operations.get_mut(&created).unwrap().state = OperationState::Running;
    assert!(matches!(world.map.apply(advance(created, attempt, version)), Err(CommandError::Unsafe(_))));
    world.map.operations.get_mut(&created).unwrap().state = OperationState::Done;
    assert_eq!(*world.db(), record, "a refused command changes nothing");

    let Ok(CommandResult::Operation { id, .. }) = force(&mut world, None) else { panic!() };
    let version = world.db().version;
    let claim = |attempt| Command::Claim { operation: id, attempt, owner: NodeId(4), now_ms: 0 };
    world.map.apply(claim(0)).unwrap();
    world.map.apply(claim(1)).unwrap();
    assert!(matches!(world.map.apply(bare), Err(CommandError::Unsafe(_))), "not beside the order either");
    let stale = world.map.apply(advance(id, 1, version));
    assert!(matches!(stale, Err(CommandError::Superseded { attempt: 2, .. })), "{stale:?}");
    assert_eq!(world.db().epoch.data_loss, 0);
    let mut taken_back = world.map.clone();
    let cancel = Command::CancelOperation { operation: id, attempt: None, because: None, now_ms: 0 };
    taken_back.apply(cancel).unwrap();
    let (attempt, newest) = (taken_back.operations[&id].attempt, taken_back.databases[&world.id].version);
    assert!(matches!(taken_back.apply(advance(id, attempt, newest)), Err(CommandError::Unsafe(_))));
    world.map.apply(advance(id, 2, version)).unwrap();
    assert_eq!(world.db().epoch.data_loss, 1);
}
