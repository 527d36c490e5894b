//! Several nodes' meters against one map.

#![allow(clippy::unwrap_used)]

use super::gauges::{AvailabilityGauges, MAX_SERIES};
use super::meter::{MAX_UNTOLD, Meter};
use super::observation::{self, Evidence, Observation};
use super::silence::WalSilence;
use quorate_model::availability::InterruptionCause::{self, *};
use quorate_model::availability::{AvailabilityCommand, Interruption};
use quorate_model::*;
use quorate_reconfig_agent::agent::ReplicaPulse;
use std::ops::Range;

const HEARING: Observation = Observation::Following { heard_ago_ms: Some(0), is_streaming: true };
const SILENT: Observation = Observation::Following { heard_ago_ms: None, is_streaming: false };

/// `app` has its primary on node 1 and voters on 2 and 3. Node 4 has nothing.
struct World {
    map: PartitionMap,
    app: DatabaseId,
}

impl World {
    fn new() -> World {
        let mut map = PartitionMap::default();
        for node in 1..=4 {
            map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(node)))).unwrap();
        }
        map.apply(Command::CreateServer { name: "s".into(), admin: "u".into(), verifier: "v".into() })
            .unwrap();
        map.apply(Command::Availability(AvailabilityCommand::Begin { now_ms: 0 })).unwrap();
        let app = create(&mut map, "app");
        World { map, app }
    }

    fn start(&self, node: u64, last_ran_ms: u64) -> Meter {
        Meter::resume(NodeId(node), &self.map, last_ran_ms)
    }

    fn see(&self, meter: &mut Meter, observations: &[(u64, Observation)]) {
        for (now_ms, observation) in observations {
            meter.sample(&self.map, [self.app].into_iter(), *now_ms, false, |_| *observation);
        }
    }

    /// Tells twice, as after a lost reply. Then nothing may be left to tell.
    fn tell(&mut self, meter: &mut Meter, now_ms: u64) -> Vec<(u64, Option<u64>, InterruptionCause)> {
        let reports = meter.untold(&self.map, now_ms);
        for _ in 0..2 {
            self.map.apply(Command::Availability(AvailabilityCommand::Record(reports.clone()))).unwrap();
        }
        meter.told(&reports);
        assert_eq!(meter.untold(&self.map, now_ms), []);
        let recorded = self.map.availability.interruptions(self.app).iter();
        recorded.map(|one| (one.from_ms, one.until_ms, one.cause)).collect()
    }
}

fn create(map: &mut PartitionMap, name: &str) -> DatabaseId {
    let (server, placement) = ("s".to_owned(), [1, 2, 3].map(NodeId).into());
    map.apply(Command::CreateDatabase { server, name: name.into(), placement, now_ms: 0 }).unwrap();
    let Database { id: database, version, .. } = *map.database_named("s", name).unwrap();
    let change = DatabaseChange::Stabilize { lineage: None };
    map.apply(Command::Reconfigure { database, version, change }).unwrap();
    database
}

#[test]
fn a_failover_counts_from_the_primarys_last_sign_of_life() {
    let mut world = World::new();
    let (mut old, mut new) = (world.start(1, 0), world.start(2, 0));
    world.see(
        &mut old,
        &[(0, Observation::Writable), (990, Observation::Writable), (1_400, Observation::Blocked(NoVoter))],
    );
    world.see(&mut new, &[(1_000, HEARING), (5_000, SILENT), (5_100, Observation::Blocked(Failover))]);
    assert_eq!(world.tell(&mut new, 5_150), [], "a short election costs one report");
    world.see(&mut new, &[(5_200, Observation::Writable)]);
    assert_eq!(world.tell(&mut new, 5_300), [(1_000, Some(5_200), Failover)]);
    // The old primary was only cut off. Its hour alone is no interruption.
    world.see(&mut old, &[(3_600_000, SILENT)]);
    assert_eq!(world.tell(&mut old, 3_600_000), [(990, Some(5_200), NoVoter)]);
}

#[test]
fn what_lasts_is_told_before_its_end_and_ended_by_whoever_commits() {
    let mut world = World::new();
    let mut primary = world.start(1, 0);
    world.see(
        &mut primary,
        &[(0, Observation::Writable), (100, Observation::Writable), (125, Observation::Blocked(NoVoter))],
    );
    assert_eq!(world.tell(&mut primary, 2_000), [(100, None, NoVoter)]);
    assert_eq!(primary.accounted_until(&world.map, 2_000), 2_000);
    let mut stranger = Meter::resume(NodeId(2), &PartitionMap::default(), 0);
    world.see(&mut stranger, &[(9_000, Observation::Writable)]);
    assert_eq!(world.tell(&mut stranger, 9_100), [(100, Some(9_000), NoVoter)]);
}

#[test]
fn a_stop_counts_from_what_members_had_accounted_for() {
    let mut world = World::new();
    let mut primary = world.start(1, 0);
    world.see(&mut primary, &[(0, Observation::Writable)]);
    assert_eq!(world.tell(&mut primary, 250), []);
    world.see(&mut primary, &[(700, Observation::Writable), (725, Observation::Blocked(NoVoter))]);
    // Without a majority nothing is told, and the stop must not hide that.
    let stamp = primary.accounted_until(&world.map, 60_000);
    let (mut member, mut stranger) = (world.start(1, stamp), world.start(4, 5));
    world.see(&mut stranger, &[(90_000, Observation::Blocked(Failover))]);
    assert_eq!(world.tell(&mut stranger, 95_000), []);
    world.see(&mut member, &[(90_000, Observation::Blocked(Failover)), (90_500, Observation::Writable)]);
    assert_eq!(world.tell(&mut member, 95_000), [(700, Some(90_500), NodesStopped)]);
}

#[test]
fn a_voters_restart_or_deafness_and_a_creation_are_no_interruptions() {
    let mut world = World::new();
    let mut voter = world.start(2, 100);
    let deaf = Observation::Following { heard_ago_ms: None, is_streaming: true };
    world.see(&mut voter, &[(900, SILENT), (1_000, HEARING), (500_000, deaf)]);
    assert_eq!(voter.accounted_until(&world.map, 500_000), 470_000);
    assert_eq!(world.tell(&mut voter, 500_000), []);
    let mut primary = world.start(1, 0);
    world.see(
        &mut primary,
        &[(10, Observation::Creating), (20, Observation::Blocked(Failover)), (30, Observation::Writable)],
    );
    assert_eq!(world.tell(&mut primary, 5_000), []);
    primary.sample(&world.map, std::iter::empty(), 8_000, true, |_| Observation::Writable);
    assert_eq!(world.tell(&mut primary, 8_000), [(30, Some(8_000), NodesStopped)], "but a suspension is");
}

#[test]
fn sleep_counts_while_clients_wait_for_its_end_in_vain() {
    let mut world = World::new();
    let asleep = Database { phase: Phase::Asleep, ..world.map.databases[&world.app].clone() };
    world.map.databases.insert(world.app, asleep);
    let mut entry = world.start(4, 0);
    for second in 0..120 {
        let waits = matches!(second, 0..=5 | 30..=55 | 60..=62 | 90..=104);
        entry.sample_waits(&world.map, waits.then_some(world.app), second * 1_000);
        entry.sample(&world.map, std::iter::empty(), second * 1_000, false, |_| Observation::Creating);
    }
    let counted = [(30_000, Some(62_000), Wake), (90_000, Some(104_000), Wake)];
    assert_eq!(world.tell(&mut entry, 120_000), counted);
}

#[test]
fn reports_that_wait_are_bounded_and_lose_no_time() {
    let world = World::new();
    let mut primary = world.start(1, 0);
    world.see(&mut primary, &[(0, Observation::Writable)]);
    for at in (1..=100).map(|round| round * 100) {
        world.see(
            &mut primary,
            &[
                (at, Observation::Writable),
                (at + 5, Observation::Blocked(Disk)),
                (at + 9, Observation::Writable),
            ],
        );
    }
    let untold: Vec<Interruption> = primary.untold(&world.map, 20_000).into_iter().map(|(_, r)| r).collect();
    assert_eq!(untold.len(), MAX_UNTOLD);
    let is_covered = |at| untold.iter().any(|one| one.from_ms <= at && one.until_ms >= Some(at + 9));
    assert!((1..=100).all(|round| is_covered(round * 100)));
}

#[test]
fn a_commit_needs_an_open_gate_a_lease_a_voter_and_a_disk() {
    let world = World::new();
    let app = &world.map.databases[&world.app];
    let observation = |node, app: &Database, pulse: &ReplicaPulse, is_open, is_leased| {
        let evidence = Evidence {
            pulse: Some(pulse),
            is_open,
            is_leased,
            granted_ago_ms: Some(60_000),
            ..Evidence::default()
        };
        observation::of(NodeId(node), app, &evidence)
    };
    let voter = *app.current.voters.first().unwrap();
    let well = ReplicaPulse { leads: true, followers: [voter].into(), ..ReplicaPulse::default() };
    assert_eq!(observation(1, app, &well, true, true), Observation::Writable);
    assert_eq!(observation(2, app, &ReplicaPulse::default(), false, false), SILENT);

    let switching = Database { phase: Phase::Switching { coordinator: NodeId(1), to: None }, ..app.clone() };
    let lone = Database { current: Configuration::lone(app.current.primary), ..app.clone() };
    let mut hung = app.clone();
    hung.replicas.get_mut(&voter).unwrap().state = ReplicaState::Down { since_ms: 0 };
    for (seen, cause) in [
        (observation(1, app, &well, false, true), Failover),
        (observation(1, app, &ReplicaPulse { leads: false, ..well.clone() }, true, true), Failover),
        (observation(1, app, &well, true, false), NoVoter),
        (observation(1, app, &ReplicaPulse { followers: [].into(), ..well.clone() }, true, true), NoVoter),
        (observation(1, &hung, &well, true, true), NoVoter),
        (observation(1, app, &ReplicaPulse { is_disk_unwritable: true, ..well.clone() }, true, true), Disk),
        (observation(1, &switching, &well, false, true), Switchover),
        (observation(1, &lone, &well, true, true), ForcedRecovery),
    ] {
        assert_eq!(seen, Observation::Blocked(cause));
    }
}

#[test]
fn a_long_wait_counts_from_its_beginning() {
    let mut world = World::new();
    let app = &world.map.databases[&world.app];
    let seen = |commit_pause_ms, backend_wait_ms| {
        let followers = app.current.voters.iter().copied().collect();
        let pulse = ReplicaPulse {
            leads: true,
            followers,
            // A steady lag interrupts nothing.
            quorum_wait_ms: 5_000,
            commit_pause_ms,
            backend_wait_ms,
            ..ReplicaPulse::default()
        };
        let evidence = Evidence {
            pulse: Some(&pulse),
            is_open: true,
            is_leased: true,
            counts_logins: true,
            ..Evidence::default()
        };
        observation::of(NodeId(1), app, &evidence)
    };
    let mut primary = world.start(1, 0);
    world.see(&mut primary, &[(0, seen(0, 0)), (2_000, seen(900, 900)), (2_100, seen(0, 0))]);
    world.see(&mut primary, &[(5_900, seen(900, 0)), (6_000, seen(1_000, 0)), (9_000, seen(0, 0))]);
    world.see(&mut primary, &[(21_900, seen(0, 1_900)), (22_000, seen(0, 2_000)), (23_000, seen(0, 0))]);
    assert_eq!(
        world.tell(&mut primary, 24_000),
        [(5_000, Some(9_000), NoVoter), (20_000, Some(23_000), NoLogin)]
    );
}

#[test]
fn a_cause_that_release_0_9_cannot_read_waits_for_the_upgrade() {
    let world = World::new();
    let app = &world.map.databases[&world.app];
    let followers = app.current.voters.iter().copied().collect();
    let pulse = ReplicaPulse { leads: true, followers, backend_wait_ms: 9_000, ..ReplicaPulse::default() };
    let evidence = Evidence { pulse: Some(&pulse), is_open: true, is_leased: true, ..Evidence::default() };
    assert_eq!(observation::of(NodeId(1), app, &evidence), Observation::Writable);
}

#[test]
fn a_short_pause_counts_if_it_ends_in_a_failover() {
    let mut world = World::new();
    let mut old = world.start(1, 0);
    world.see(&mut old, &[(0, Observation::Writable), (5_800, Observation::Paused(800))]);
    world.see(&mut old, &[(5_825, Observation::Blocked(Failover)), (6_400, HEARING)]);
    let mut new = world.start(2, 0);
    world.see(&mut new, &[(5_800, HEARING), (6_300, Observation::Writable)]);
    assert_eq!(world.tell(&mut new, 6_500), [(5_800, Some(6_300), Failover)]);
    assert_eq!(world.tell(&mut old, 6_500), [(5_000, Some(6_300), Failover)]);
}

/// Node 1 asks for leases until node 2 is elected, from 53 s to 53.5 s. Returns the recorded beginning.
fn recorded_beginning(wal_ms: Range<u64>, verdict_ms: Range<u64>) -> u64 {
    let mut world = World::new();
    let before = world.map.databases[&world.app].clone();
    let mut after = before.clone();
    after.current.primary = before.replicas_on(NodeId(2)).next().unwrap();
    let change = DatabaseChange::Elect { coordinator: NodeId(2) };
    world.map.apply(Command::Reconfigure { database: before.id, version: before.version, change }).unwrap();
    let electing = world.map.databases[&world.app].clone();
    let mut silence = WalSilence::default();
    let mut voter = world.start(2, 0);
    for now_ms in (0..70_000_u64).step_by(100) {
        let (database, seen) = match now_ms {
            0..53_000 => (&before, HEARING),
            53_000..53_500 => (&electing, Observation::Blocked(Failover)),
            _ => (&after, Observation::Writable),
        };
        let mut verdicts = NodeVerdicts::new();
        if verdict_ms.contains(&now_ms) {
            verdicts.faults.insert(NodeId(1), NodeFault::Outbound(LinkFault::LargePackets));
        }
        silence.note_flush(NodeId(2), database, Lsn(now_ms.clamp(wal_ms.start, wal_ms.end)), now_ms);
        voter.add_reports(silence.take_waits(&verdicts, 0, now_ms));
        world.see(&mut voter, &[(now_ms, seen)]);
    }
    let recorded = world.tell(&mut voter, 70_000);
    let from_ms = recorded[0].0;
    assert_eq!(recorded, [(from_ms, Some(53_500), Failover)]);
    from_ms
}

#[test]
fn the_wait_before_an_election_counts_whenever_the_verdict_comes() {
    for verdict_ms in [52_000..70_000, 52_000..53_200, 53_200..70_000, 54_000..70_000, 60_000..70_000] {
        assert_eq!(recorded_beginning(40_000..50_000, verdict_ms), 50_000);
    }
}

#[test]
fn silence_does_not_count_without_a_verdict_near_the_election() {
    for verdict_ms in [45_000..46_000, 65_000..70_000] {
        assert_eq!(recorded_beginning(40_000..50_000, verdict_ms), 52_900);
    }
}

#[test]
fn an_idle_database_counts_from_the_verdict_or_the_election() {
    // The first database was busy long ago, and the second had a single write.
    for wal_ms in [0..40_000, 49_900..50_000] {
        assert_eq!(recorded_beginning(wal_ms.clone(), 52_000..70_000), 52_000);
        assert_eq!(recorded_beginning(wal_ms, 54_000..70_000), 52_900);
    }
}

#[test]
fn a_faulty_node_whose_map_stopped_in_an_election_records_nothing() {
    let mut world = World::new();
    let Database { id: database, version, .. } = world.map.databases[&world.app];
    let change = DatabaseChange::Elect { coordinator: NodeId(2) };
    world.map.apply(Command::Reconfigure { database, version, change }).unwrap();
    let evidence = Evidence { is_faulty: true, ..Evidence::default() };
    let seen = observation::of(NodeId(3), &world.map.databases[&database], &evidence);
    let mut faulty = world.start(3, 0);
    world.see(&mut faulty, &[(1_000, seen), (60_000, seen)]);
    assert_eq!(world.tell(&mut faulty, 60_000), []);
}

#[test]
fn series_are_bounded_and_those_of_dropped_databases_end() {
    let (mut world, mut gauges) = (World::new(), AvailabilityGauges::default());
    (0..MAX_SERIES + 5).for_each(|number| _ = create(&mut world.map, &format!("d{number}")));
    gauges.observe(&world.map, 1_000);
    assert_eq!((gauges.databases["s.app"], gauges.servers["s"]), (1.0, 1.0));
    world.map.apply(Command::DropDatabase { server: "s".into(), name: "app".into(), now_ms: 1_000 }).unwrap();
    gauges.observe(&world.map, 2_000);
    assert_eq!(gauges.databases.len(), MAX_SERIES);
    assert!(!gauges.databases.contains_key("s.app"));
}
