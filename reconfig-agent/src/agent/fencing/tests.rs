//! The fencing rules, one at a time.

#![allow(clippy::unwrap_used)]
use super::*;
use quorate_model::NodeId;

fn epoch(primary: u64) -> Epoch {
    Epoch::new(0, primary, 0)
}

fn record_between(phase: Phase, primary: ReplicaId, voter: ReplicaId) -> Database {
    Database {
        id: quorate_model::DatabaseId(1),
        server: quorate_model::ServerId(1),
        name: "app".into(),
        version: 1,
        epoch: epoch(2),
        phase,
        current: quorate_model::Configuration::new(primary, [voter], 1),
        primary_since: epoch(1),
        previous: Vec::new(),
        replicas: BTreeMap::new(),
        lineage: Vec::new(),
        operation: None,
        copies: 3,
        options: Default::default(),
    }
}

fn promise(fencing: &mut FencingState, to: Epoch) -> Result<(), Epoch> {
    match fencing.begin_promise(to)? {
        Some(term) => fencing.promise_persisted(term),
        None => Ok(()),
    }
}

#[test]
fn a_fenced_primary_leads_no_longer_and_grants_nothing_old() {
    let me = ReplicaId(1);
    let mut fencing = FencingState::new(Epoch::default(), 0);
    promise(&mut fencing, epoch(1)).unwrap();
    fencing.lead(me, epoch(1), false).unwrap();
    assert!(!fencing.grant(epoch(1), 100), "a primary grants no lease");
    promise(&mut fencing, epoch(2)).unwrap();
    let effect = fencing.fence(epoch(2), 10);
    assert!(effect.hold_gate);
    assert!(fencing.check_leading(me, epoch(1)).is_err());
    assert!(!fencing.grant(epoch(1), 100), "the mutant that grants after its promise");
    assert!(!fencing.supports(epoch(1)), "the mutant that confirms after its promise");
    assert!(fencing.follow(me, epoch(1)).is_err());
}

#[test]
fn a_replica_that_lost_its_data_speaks_for_no_term() {
    let mut fencing = FencingState::new(Epoch::default(), 0);
    assert!(!fencing.has_promise_history(), "its data has not been looked for yet");
    fencing.run = RunState::Stopped("killed".to_owned());
    assert!(fencing.has_promise_history(), "the daemon grants, not the instance");
    fencing.run = RunState::Failed("its data directory is gone".to_owned());
    assert!(!fencing.has_promise_history());
}

#[test]
fn a_fence_tells_how_long_its_grant_still_runs() {
    let mut fencing = FencingState::new(epoch(1), 0);
    assert!(fencing.grant(epoch(1), 400));
    promise(&mut fencing, epoch(2)).unwrap();
    assert_eq!(fencing.fence(epoch(2), 150).lease_left, 250);
}

#[test]
fn a_promotion_that_was_overtaken_leads_nothing() {
    let mut fencing = FencingState::new(epoch(2), 0);
    promise(&mut fencing, epoch(3)).unwrap();
    assert!(fencing.lead(ReplicaId(1), epoch(2), false).is_err());
    assert_eq!(fencing.leading, None);
    assert_eq!(fencing.role, InstanceRole::Primary, "it is one, and will be demoted");
}

/// The coordinator may give up on a fence that is still in flight, and it orders the attachment only once.
#[test]
fn a_late_fence_of_the_same_term_cuts_nothing() {
    let (primary, standby) = (ReplicaId(1), ReplicaId(2));
    let mut leads = FencingState::new(Epoch::default(), 0);
    promise(&mut leads, epoch(2)).unwrap();
    assert!(leads.fence(epoch(2), 0).cut);
    leads.lead(primary, epoch(2), false).unwrap();
    assert!(!leads.fence(epoch(2), 0).cut);
    assert!(leads.check_leading(primary, epoch(2)).is_ok());
    let mut follows = FencingState::new(Epoch::default(), 0);
    promise(&mut follows, epoch(2)).unwrap();
    assert!(follows.fence(epoch(2), 0).cut);
    follows.follow(standby, epoch(2)).unwrap();
    assert!(!follows.fence(epoch(2), 0).cut);
    assert!(!follows.needs_check(epoch(2)));
    promise(&mut follows, epoch(3)).unwrap();
    assert!(follows.fence(epoch(3), 0).cut);
}

/// A delayed barrier order may name a voter that was removed since.
#[test]
fn a_late_order_of_the_same_term_lets_nobody_count_again() {
    let me = ReplicaId(1);
    let mut fencing = FencingState::new(Epoch::default(), 0);
    promise(&mut fencing, epoch(1)).unwrap();
    fencing.lead(me, epoch(1), false).unwrap();
    let (wide, narrow) = (Epoch::new(0, 1, 1), Epoch::new(0, 1, 2));
    fencing.accept_membership(me, wide).unwrap();
    fencing.accept_membership(me, narrow).unwrap();
    fencing.accept_membership(me, narrow).unwrap();
    assert_eq!(fencing.accept_membership(me, wide), Err(OrderError::Overtaken { replica: me, by: narrow }));
    fencing.accept_membership(me, epoch(2)).unwrap();
    assert!(
        fencing.accept_membership(me, narrow).is_err(),
        "a newer term is newer than any record of an older"
    );
}

#[test]
fn a_divergent_copy_that_is_elected_is_divergent_no_more() {
    let mut fencing = FencingState::new(epoch(2), 0);
    fencing.run = RunState::Divergent;
    fencing.lead(ReplicaId(1), epoch(2), false).unwrap();
    assert_eq!(fencing.run, RunState::Running);
}

#[test]
fn promises_never_go_back() {
    let mut fencing = FencingState::new(epoch(3), 0);
    assert_eq!(promise(&mut fencing, epoch(2)), Err(epoch(3)));
    assert_eq!(promise(&mut fencing, Epoch::new(0, 3, 9)), Ok(()));
    assert_eq!(fencing.promise(), epoch(3));
    assert_eq!(fencing.promise_persisted(epoch(2)), Err(epoch(3)));
    assert_eq!(fencing.promise(), epoch(3), "not even by a mistake of ours");
}

#[test]
fn a_promise_that_is_being_written_refuses_the_older_and_is_written_until_it_is_there() {
    let mut fencing = FencingState::new(epoch(1), 0);
    assert_eq!(fencing.begin_promise(epoch(3)), Ok(Some(epoch(3))));
    assert!(!fencing.supports(epoch(1)));
    assert_eq!(fencing.begin_promise(epoch(2)), Err(epoch(3)));
    assert_eq!(fencing.begin_promise(epoch(3)), Ok(Some(epoch(3))), "the first try may have failed");
    assert_eq!(fencing.begin_promise(epoch(4)), Ok(Some(epoch(4))));
    assert_eq!(fencing.promise_persisted(epoch(3)), Err(epoch(4)), "overtaken");
    assert_eq!(fencing.promise_persisted(epoch(4)), Ok(()));
    assert_eq!(fencing.begin_promise(epoch(4)), Ok(None));
}

/// r1 was elected again in term 2, with r3 as its only voter; r2 was not fenced and supports term 2. This node's map
/// still shows the election, with the voters of before.
#[test]
fn grants_do_not_count_by_the_election_record() {
    let (me, out, voter) = (ReplicaId(1), ReplicaId(2), ReplicaId(3));
    let mut fencing = FencingState::new(Epoch::default(), 0);
    promise(&mut fencing, epoch(2)).unwrap();
    fencing.accept_membership(me, epoch(2)).unwrap();
    fencing.lead(me, epoch(2), true).unwrap();
    let coordinator = NodeId(1);
    let mut record = record_between(Phase::Electing { coordinator }, me, out);
    record.current = quorate_model::Configuration::new(me, [out, voter], 1);
    assert_eq!(fencing.record_grant(me, &record, epoch(2), out, 100), None);
    record.phase = Phase::QuorumLost { coordinator, missing: Vec::new() };
    assert_eq!(fencing.record_grant(me, &record, epoch(2), out, 100), None);
    record.phase = Phase::Promoting { coordinator };
    record.current = quorate_model::Configuration::new(me, [voter], 1);
    assert_eq!(fencing.lease(me, &record), None, "what r2 granted counts no more");
    assert_eq!(fencing.record_grant(me, &record, epoch(2), voter, 90), Some(90));
    // The next election finds the voters of this term.
    (record.epoch, record.phase) = (epoch(3), Phase::Electing { coordinator });
    assert_eq!(fencing.lease(me, &record), Some(90));
}

/// Without the delay, a crashed primary's recovery competes for the disk with its successor's promotion.
#[test]
fn a_former_primary_delays_its_restart_unless_needed() {
    let (me, other) = (ReplicaId(1), ReplicaId(2));
    let brief = Duration::from_millis(50);
    let record = record_between;
    let fencing = FencingState::new(epoch(1), 0);
    let coordinator = NodeId(1);
    let stable = record(Phase::Stable, me, other);
    assert!(fencing.may_delay_restart(me, &stable, brief));
    assert!(!fencing.may_delay_restart(me, &stable, LONG_RESTART_DELAY));
    let electing = record(Phase::Electing { coordinator }, me, other);
    assert!(fencing.may_delay_restart(me, &electing, brief));
    assert!(
        !fencing.may_delay_restart(me, &electing, LONG_RESTART_DELAY),
        "its position may complete the cover"
    );
    let promoting = Phase::Promoting { coordinator };
    assert!(fencing.may_delay_restart(
        me,
        &record(promoting.clone(), other, ReplicaId(3)),
        SHORT_RESTART_DELAY
    ));
    assert!(!fencing.may_delay_restart(me, &record(promoting, other, me), brief), "a voter of its successor");
    assert!(!fencing.may_delay_restart(me, &record(Phase::Stable, other, ReplicaId(3)), brief));
}

#[test]
fn a_divergent_copy_is_started_while_a_primary_is_being_found() {
    let me = ReplicaId(1);
    let mut record = record_between(Phase::Stable, me, ReplicaId(2));
    let mut fencing = FencingState::new(epoch(1), 0);
    assert!(fencing.may_be_started(&record));
    fencing.run = RunState::Divergent;
    assert!(!fencing.may_be_started(&record), "it is rewound");
    record.phase = Phase::Electing { coordinator: NodeId(1) };
    assert!(fencing.may_be_started(&record));
    fencing.started_divergent();
    assert_eq!((fencing.role, &fencing.run), (InstanceRole::Standby, &RunState::Divergent));
    assert!(fencing.needs_check(epoch(2)), "whether it may follow is checked anew");
    promise(&mut fencing, epoch(2)).unwrap();
    assert!(fencing.follow(me, epoch(2)).unwrap());
    assert_eq!(fencing.run, RunState::Running, "its log is a prefix of this history");
    fencing.run = RunState::Failed("its data is gone".to_owned());
    assert!(!fencing.may_be_started(&record));
}
