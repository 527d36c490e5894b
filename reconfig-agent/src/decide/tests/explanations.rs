//! `EXPLAIN FAILOVER`, row by row.

use super::*;
use crate::decide::explain::{Explanation, FailoverQuery, FailoverRow, QuorumOutlook, explain};

pub(super) fn ask(world: &mut World) -> Explanation {
    let latest = world.reports();
    let reports = latest
        .into_iter()
        .filter(|(id, _)| !world.down.contains_key(&world.db().node_of(*id).unwrap()))
        .map(|(id, latest)| (id, latest.report))
        .collect();
    explain(&FailoverQuery { map: &world.map, database: world.db(), reports: &reports })
}

fn row(explanation: &Explanation, node: u64) -> FailoverRow {
    explanation.rows.iter().find(|r| r.node == NodeId(node)).unwrap().clone()
}

#[test]
fn names_the_successor_of_a_healthy_primary() {
    let mut world = World::new(4);
    assert!(world.commit());
    let said = ask(&mut world);
    assert!(row(&said, 1).could_lead && row(&said, 1).why.contains("is the current primary"), "{said:?}");
    assert!(row(&said, 2).could_lead && !row(&said, 3).could_lead, "{said:?}");
    let (r1, r2, r3) = (row(&said, 1), row(&said, 2), row(&said, 3));
    assert_eq!(r1.would_cover, vec![BTreeSet::from([r1.replica])]);
    assert_eq!(r2.would_cover, vec![BTreeSet::from([r2.replica, r3.replica])]);
    assert!(said.summary.iter().any(|v| v.contains("r") && v.contains("would take over")), "{said:?}");
}

#[test]
fn one_secondary_alone_is_no_cover_and_the_missing_are_named() {
    let mut world = World::new(4);
    world.lose_node(1);
    world.lose_node(3);
    world.run_until("lost", |w| matches!(w.db().phase, Phase::QuorumLost { .. }));
    let said = ask(&mut world);
    assert!(said.rows.iter().all(|r| !r.could_lead), "{said:?}");
    assert!(row(&said, 2).why.contains("on n3") && row(&said, 2).why.contains("on n1"), "{said:?}");
    assert_eq!(row(&said, 3).why, "Its node does not answer.");
    assert!(said.summary.iter().any(|v| v.contains("FORCE RECOVER DATABASE demo.app")), "{said:?}");
}

#[test]
fn a_forced_recovery_is_needed_only_if_every_replica_answers_in_vain() {
    let mut world = World::new(4);
    assert!(world.commit());
    let mut reports: BTreeMap<_, _> =
        world.reports().into_iter().map(|(id, latest)| (id, latest.report)).collect();
    world.lose_node(1);
    world.lose_node(3);
    world.run_until("lost", |w| matches!(w.db().phase, Phase::QuorumLost { .. }));
    let lost = [1, 3].map(|node| world.db().replicas_on(NodeId(node)).next().unwrap());
    let mut outlook = |world: &World, run: RunState| {
        lost.iter().for_each(|id| reports.get_mut(id).unwrap().run = run.clone());
        assert!(reports.values().all(|report| report.position.is_some()));
        FailoverQuery { map: &world.map, database: world.db(), reports: &reports }.quorum_outlook()
    };
    assert_eq!(outlook(&world, RunState::Hung), QuorumOutlook::Awaits(vec![NodeId(1), NodeId(3)]));
    assert_eq!(outlook(&world, RunState::Running), QuorumOutlook::Election);
    for id in lost {
        let floor = world.replicas[&id].position;
        let record = world.map.databases.get_mut(&world.id).unwrap().replicas.get_mut(&id).unwrap();
        record.state = ReplicaState::Incomplete { floor };
    }
    assert_eq!(outlook(&world, RunState::Running), QuorumOutlook::ForcedRecovery);

    // An earlier forced recovery has given this one up, so it will never answer.
    let given_up = quorate_model::Replica { node: NodeId(4), state: ReplicaState::Quarantined };
    world.map.databases.get_mut(&world.id).unwrap().replicas.insert(ReplicaId(99), given_up);
    assert_eq!(outlook(&world, RunState::Running), QuorumOutlook::ForcedRecovery);
}

#[test]
fn shows_the_lag_of_a_replica() {
    let mut world = World::new(4);
    assert!(world.commit());
    let voter = world.db().replicas_on(NodeId(2)).next().unwrap();
    world.replicas.get_mut(&voter).unwrap().position.lsn.0 -= 10;
    let said = ask(&mut world);
    assert!(row(&said, 2).why.contains("10 bytes behind"), "{said:?}");
    assert!(row(&said, 3).could_lead);
}

/// Its position counts towards the cover, as in an election.
#[test]
fn a_divergent_copy_helps_to_cover() {
    let mut world = World::new(4);
    assert!(world.commit());
    world.lose_node(1);
    let voter = world.db().replicas_on(NodeId(2)).next().unwrap();
    let mut reports: BTreeMap<_, _> =
        world.reports().into_iter().map(|(id, latest)| (id, latest.report)).collect();
    reports.retain(|id, _| world.db().node_of(*id) != Some(NodeId(1)));
    reports.get_mut(&voter).unwrap().run = RunState::Divergent;
    let question = FailoverQuery { map: &world.map, database: world.db(), reports: &reports };
    let said = explain(&question);
    assert!(said.summary.iter().any(|v| v.ends_with("can take over.")), "{said:?}");
    reports.remove(&voter);
    let said = explain(&FailoverQuery { map: &world.map, database: world.db(), reports: &reports });
    assert!(said.rows.iter().all(|row| !row.could_lead), "{said:?}");
}

#[test]
fn explains_what_each_phase_waits_for() {
    let mut world = World::new(4);
    assert!(world.commit());
    world.lose_node(1);
    world.run_until("elected", |w| matches!(w.db().phase, Phase::Promoting { .. }));
    let said = ask(&mut world);
    assert!(said.summary[0].contains("was elected, but is not the primary"), "{said:?}");
    world.run_until("promoted", |w| {
        w.replicas[&w.db().current.primary].role == InstanceRole::Primary
            && matches!(w.db().phase, Phase::Promoting { .. })
    });
    let said = ask(&mut world);
    assert!(said.summary[0].contains("It takes clients when"), "{said:?}");
    assert!(said.summary[0].contains("acknowledged the epoch"), "{said:?}");
    world.run_until("open", |w| w.is_open() && w.db().phase == Phase::Stable);
    let said = ask(&mut world);
    assert!(said.summary[0].ends_with("no failover is needed."), "{said:?}");
    let primary = world.db().current.primary;
    world.replicas.get_mut(&primary).unwrap().gate = GateReport::Held;
    let said = ask(&mut world);
    assert!(said.summary[0].ends_with("It does not take clients yet."), "{said:?}");
}

#[test]
fn an_operation_under_way_is_named() {
    let mut world = World::new(4);
    world.run_until("created", |w| w.db().operation.is_none());
    let order = Command::BeginSwitchover { database: world.id, to: None, now_ms: 5 };
    world.map.apply(order).unwrap();
    let said = ask(&mut world);
    let told = said.summary.iter().find(|v| v.contains("is under way")).unwrap();
    assert!(told.contains("switchover"), "{said:?}");
    world.run_until("switching", |w| matches!(w.db().phase, Phase::Switching { .. }));
    let said = ask(&mut world);
    assert!(said.summary[0].contains("will stop between transactions"), "{said:?}");
}

#[test]
fn an_incomplete_replica_does_not_count() {
    let mut world = World::new(4);
    assert!(world.commit());
    let voter = world.db().replicas_on(NodeId(2)).next().unwrap();
    let floor = world.replicas[&voter].position;
    let record = world.map.databases.get_mut(&world.id).unwrap().replicas.get_mut(&voter).unwrap();
    record.state = ReplicaState::Incomplete { floor };
    let said = ask(&mut world);
    assert!(row(&said, 2).why.contains("has discarded WAL"), "{said:?}");
    assert!(!row(&said, 2).could_lead);
}

#[test]
fn an_impaired_voter_is_named_and_comes_last_among_equals() {
    let mut world = World::new(4);
    assert!(world.commit());
    world.full.insert(NodeId(2));
    let said = ask(&mut world);
    assert!(row(&said, 3).could_lead, "{said:?}");
    assert!(said.summary.iter().any(|v| v.contains("on n2 is impaired")), "{said:?}");
}

#[test]
fn says_that_a_stalled_primary_stays_while_all_others_lag() {
    let mut world = World::new(3);
    world.stalled = Some(world.db().current.primary);
    for (lagging, expected) in [(2, "about to take over"), (3, "lag or are damaged")] {
        world.lagging.insert(NodeId(lagging));
        let said = ask(&mut world);
        assert!(row(&said, 1).why.contains(expected), "{said:?}");
    }
}
