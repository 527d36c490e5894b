#![allow(clippy::unwrap_used)]

use super::InterruptionCause::*;
use super::*;
use crate::{Command, DatabaseChange, Epoch, Event, EventKind, NodeId, NodeRecord, PartitionMap};
use proptest::prelude::*;

fn month(name: &str) -> Month {
    Month::named(name).unwrap()
}

fn ended(from_ms: u64, until_ms: u64, cause: InterruptionCause) -> Interruption {
    Interruption { from_ms, until_ms: Some(until_ms), cause }
}

fn begun(from_ms: u64, cause: InterruptionCause) -> Interruption {
    Interruption { from_ms, until_ms: None, cause }
}

fn united(reports: &[Interruption]) -> Vec<Interruption> {
    let mut log = InterruptionLog::new(100);
    reports.iter().for_each(|report| log.record(*report));
    log.kept().to_vec()
}

fn event(database: DatabaseId, kind: EventKind, at_ms: u64) -> Event {
    let (target, reason, steps) = Default::default();
    let (epoch, reported_by, from, to) = (Epoch::default(), None, None, None);
    Event { id: 0, at_ms, database, target, kind, epoch, reason, reported_by, from, to, steps }
}

fn cluster() -> PartitionMap {
    let mut map = PartitionMap::default();
    for node in [1, 2] {
        map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(node)))).unwrap();
    }
    map.apply(Command::CreateServer { name: "s".into(), admin: "u".into(), verifier: "v".into() }).unwrap();
    map
}

fn create(map: &mut PartitionMap, name: &str, now_ms: u64) -> Database {
    let placement = vec![NodeId(1), NodeId(2)];
    map.apply(Command::CreateDatabase { server: "s".into(), name: name.into(), placement, now_ms }).unwrap();
    let Database { id: database, version, .. } = *map.database_named("s", name).unwrap();
    let change = DatabaseChange::Stabilize { lineage: None };
    let command = Box::new(Command::Reconfigure { database, version, change });
    map.apply(Command::WithEvent { command, event: event(database, EventKind::Created, now_ms) }).unwrap();
    map.database_named("s", name).unwrap().clone()
}

fn measure(map: &mut PartitionMap, command: AvailabilityCommand) {
    map.apply(Command::Availability(command)).unwrap();
}

#[test]
fn months_follow_the_calendar() {
    assert_eq!(month("1970-01").start_ms(), 0);
    assert_eq!(month("2024-03").start_ms(), 1_709_251_200_000);
    let days = |name| month(name).overlap_ms(0, u64::MAX) / 86_400_000;
    assert_eq!(["2024-02", "2026-02", "2100-02", "2000-02", "2026-12"].map(days), [29, 28, 28, 29, 31]);
    assert_eq!(month(" 2026-3 ").to_string(), "2026-03");
    assert_eq!(["2026", "2026-13", "2026-00", "1969-12", "2026-01-01"].map(Month::named), [None; 5]);
    assert_eq!(Month::kept_at(month("2027-01").start_ms()).next(), Some(month("2026-01")));
}

#[test]
fn a_late_beginning_extends_the_interruption_that_followed_it() {
    let (first, second) = (ended(500, 600, Failover), ended(900, 950, Failover));
    assert_eq!(united(&[first, second, begun(450, Switchover)]), [ended(450, 600, Switchover), second]);
    assert_eq!(united(&[begun(450, Switchover), first, second]), [ended(450, 600, Switchover), second]);
    assert_eq!(united(&[first, second, begun(550, NoVoter)]), [first, second]);
    assert_eq!(united(&[first, begun(600, NoVoter)]), [first, begun(600, NoVoter)]);
}

#[test]
fn an_open_interruption_ends_with_a_report_that_reaches_it() {
    let open = [begun(500, Failover), begun(700, QuorumLost)];
    assert_eq!(united(&open), [begun(500, QuorumLost)]);
    assert_eq!(united(&[open[0], open[1], ended(800, 800, Failover)]), [ended(500, 800, QuorumLost)]);
    assert_eq!(united(&[open[0], ended(200, 300, Disk)]), [ended(200, 300, Disk), open[0]]);
    assert_eq!(united(&[open[0], ended(500, 500, Failover)]), [], "it never began");
    assert_eq!(united(&[ended(10, 20, Disk), ended(50, 150, Disk)]), [ended(100, 150, Disk)]);
}

#[test]
fn nothing_is_stored_or_counted_before_measuring_begins() {
    let mut map = cluster();
    let old = create(&mut map, "old", 1_000);
    measure(&mut map, AvailabilityCommand::Record(vec![(old.id, ended(1_100, 1_200, Failover))]));
    map.apply(Command::Record(event(old.id, EventKind::QuorumLost, 1_300))).unwrap();
    create(&mut map, "gone", 1_000);
    map.apply(Command::DropDatabase { server: "s".into(), name: "gone".into(), now_ms: 1_500 }).unwrap();
    assert_eq!(map.availability, Availability::default());

    measure(&mut map, AvailabilityCommand::Begin { now_ms: 2_000 });
    measure(&mut map, AvailabilityCommand::Begin { now_ms: 3_000 });
    let new = create(&mut map, "new", 6_000);
    map.apply(Command::Record(event(new.id, EventKind::QuorumLost, 9_000))).unwrap();
    let figures = |database| map.availability.figures(database, Month::of(0), 10_000);
    assert_eq!((figures(&old).measured_ms, figures(&old).ratio()), (8_000, Some(1.0)));
    assert_eq!((figures(&new).measured_ms, figures(&new).ratio()), (4_000, Some(0.75)));
}

fn put_to_sleep(map: &mut PartitionMap, id: DatabaseId, now_ms: u64) {
    let offer = crate::sleep::SleepOffer { signature: 0, end: crate::Lsn(0), size_bytes: 0 };
    for change in [
        DatabaseChange::Switch { coordinator: NodeId(1), to: Some(map.databases[&id].current.primary) },
        DatabaseChange::Sleep { offer, now_ms },
    ] {
        map.apply(Command::Reconfigure { database: id, version: map.databases[&id].version, change })
            .unwrap();
    }
}

#[test]
fn a_wait_for_a_wake_is_over_once_the_database_has_been_awake() {
    for (slept_ms, now_ms, waits) in [(500, 25_000, true), (500, 40_000, false), (22_000, 25_000, false)] {
        let mut map = cluster();
        measure(&mut map, AvailabilityCommand::Begin { now_ms: 0 });
        let id = create(&mut map, "app", 0).id;
        measure(&mut map, AvailabilityCommand::Record(vec![(id, ended(1_000, 20_000, Wake))]));
        put_to_sleep(&mut map, id, slept_ms);
        assert_eq!(map.waits_for_turn(&map.databases[&id], now_ms), waits, "{slept_ms}, {now_ms}");
    }
}

#[test]
fn no_interruption_stays_open_while_a_database_sleeps() {
    let mut map = cluster();
    measure(&mut map, AvailabilityCommand::Begin { now_ms: 0 });
    let id = create(&mut map, "app", 0).id;
    measure(&mut map, AvailabilityCommand::Record(vec![(id, begun(100, NoVoter))]));
    put_to_sleep(&mut map, id, 500);
    let late = [begun(700, Failover), ended(1_000, 20_000, Wake)];
    measure(&mut map, AvailabilityCommand::Record(late.map(|report| (id, report)).into()));
    assert_eq!(map.availability.interruptions(id), [ended(100, 500, NoVoter), late[1]]);
}

#[test]
fn a_server_keeps_the_months_of_a_dropped_database() {
    let (mut map, new_year) = (cluster(), month("2027-01").start_ms());
    measure(&mut map, AvailabilityCommand::Begin { now_ms: 0 });
    let app = create(&mut map, "app", new_year - 1_000);
    let report = ended(new_year - 100, new_year + 30, Failover);
    assert!(map.availability.lacks(&app, report));
    measure(&mut map, AvailabilityCommand::Record(vec![(app.id, report)]));
    assert!(!map.availability.lacks(&app, report));
    let now_ms = new_year + 500;
    map.apply(Command::DropDatabase { server: "s".into(), name: "app".into(), now_ms }).unwrap();
    for (name, measured_ms, ms) in [("2026-12", 1_000, 100), ("2027-01", 500, 30)] {
        let expected = MonthFigures { measured_ms, down: Downtime { ms, interruptions: 1 } };
        assert_eq!(map.availability.dropped_figures(app.server, month(name)), expected);
        let dropping = map.database_named("s", "app").unwrap();
        assert_eq!(map.availability.figures(dropping, month(name), now_ms), MonthFigures::default());
    }
}

fn causes() -> impl Strategy<Value = InterruptionCause> {
    prop::sample::select(vec![Failover, Switchover, NoVoter, Disk, NodesStopped, QuorumLost, ForcedRecovery])
}

proptest! {
    #[test]
    fn every_moment_is_in_its_month(ms in 0..8_000_000_000_000u64) {
        let month = Month::of(ms);
        prop_assert_eq!(month.overlap_ms(ms, ms + 1), 1);
        prop_assert_eq!(Month::of(month.start_ms()), month);
        prop_assert_eq!(Month::named(&month.to_string()), Some(month));
    }

    #[test]
    fn overlapping_reports_count_each_moment_once(
        reports in prop::collection::vec((0..400u64, 0..40u64, causes()), 0..MAX_INTERRUPTIONS),
    ) {
        let base = month("2027-01").start_ms() - 200;
        let mut log = InterruptionLog::new(0);
        for (from, length, cause) in &reports {
            log.record(ended(base + from, base + from + length, *cause));
        }
        for (name, moments) in [("2026-12", 0..200), ("2027-01", 200..500)] {
            let down = moments.filter(|ms| reports.iter().any(|(from, length, _)| (*from..from + length).contains(ms)));
            prop_assert_eq!(log.downtime(month(name), u64::MAX).ms, down.count() as u64);
        }
    }

    /// A report is repeated when its reply was lost with the map's leader.
    #[test]
    fn a_repeated_report_changes_nothing(
        reports in prop::collection::vec((0..900u64, prop::option::weighted(0.8, 0..9u64), causes()), 0..150),
    ) {
        let mut log = InterruptionLog::new(20);
        for (from_ms, length, cause) in reports {
            let report = Interruption { from_ms, until_ms: length.map(|length| from_ms + length), cause };
            log.record(report);
            let once = log.clone();
            log.record(report);
            prop_assert_eq!(&log, &once);
            prop_assert!(log.kept().len() <= MAX_INTERRUPTIONS);
            prop_assert!(log.kept().windows(2).all(|two| two[0].until_ms.is_some_and(|end| end <= two[1].from_ms)));
        }
    }

    #[test]
    fn totals_stay_exact_when_old_interruptions_are_dropped(
        steps in prop::collection::vec((1..900_000_000u64, 1..200_000_000u64), 40..120),
    ) {
        let (mut log, mut all, mut now_ms) = (InterruptionLog::new(0), Vec::new(), 0);
        for (pause, length) in steps {
            all.push(ended(now_ms + pause, now_ms + pause + length, Failover));
            now_ms += pause + length;
        }
        for report in all.iter().chain(&all) {
            log.record(*report);
        }
        all.iter().for_each(|report| log.record(begun(report.from_ms, Failover)));
        prop_assert_eq!(log.kept(), &all[all.len() - MAX_INTERRUPTIONS..]);
        for month in Month::kept_at(now_ms) {
            let mut expected = Downtime::default();
            all.iter().for_each(|interruption| expected += interruption.downtime(month, now_ms));
            prop_assert_eq!(log.downtime(month, now_ms), expected);
        }
    }
}
