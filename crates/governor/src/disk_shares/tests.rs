use super::*;
use quorate_model::{Objective, Term};

const MB: u64 = 1 << 20;
const QUIET: u64 = 10 << 10;

/// A disk that writes what it is given in order, and databases that keep to their verdicts.
struct SimulatedDisk {
    shares: DiskShares,
    databases: Vec<Judged>,
    /// Bytes a second that each database would like to write.
    wanted: Vec<u64>,
    /// Bytes a second.
    capacity: u64,
    idle_flush_ms: u64,
    /// The databases ignore their verdicts.
    escapes: bool,
    backlog: u64,
    second: u64,
}

/// What happened in some seconds.
#[derive(Debug)]
struct Outcome {
    /// Each database's bytes a second.
    rates: Vec<u64>,
    longest_flush_ms: u64,
    limited_seconds: u64,
}

impl SimulatedDisk {
    /// Each database has its server and the rate that it wants.
    fn new(capacity: u64, databases: &[(u64, u64)]) -> SimulatedDisk {
        let judged = |(&(server, _), id)| Judged {
            tenant: Tenant { database: DatabaseId(id), server: ServerId(server), ..Tenant::default() },
            wal_end: Some(1),
            ..Judged::default()
        };
        SimulatedDisk {
            shares: DiskShares::new(50),
            databases: databases.iter().zip(0..).map(judged).collect(),
            wanted: databases.iter().map(|(_, wanted)| *wanted).collect(),
            capacity,
            idle_flush_ms: 1,
            escapes: false,
            backlog: 0,
            second: 0,
        }
    }

    fn run(&mut self, seconds: u64) -> Outcome {
        let mut outcome =
            Outcome { rates: vec![0; self.wanted.len()], longest_flush_ms: 0, limited_seconds: 0 };
        for _ in 0..seconds {
            let verdicts = BTreeMap::from_iter(self.shares.verdicts(&self.databases));
            for (at, judged) in self.databases.iter_mut().enumerate() {
                let allowed = verdicts.get(&judged.tenant.database).map_or(u64::MAX, |verdict| verdict.share);
                let written = if self.escapes { self.wanted[at] } else { self.wanted[at].min(allowed) };
                judged.wal_end = judged.wal_end.map(|end| end + written);
                outcome.rates[at] += written / seconds;
                self.backlog += written;
            }
            self.backlog = self.backlog.saturating_sub(self.capacity);
            let flush_ms = self.idle_flush_ms + self.backlog * 1_000 / self.capacity;
            outcome.longest_flush_ms = outcome.longest_flush_ms.max(flush_ms);
            outcome.limited_seconds += u64::from(!verdicts.is_empty());
            self.second += 1;
            self.shares.step(self.second * 1_000, 0, &[flush_ms; 4], &self.databases);
        }
        outcome
    }
}

#[test]
fn a_bulk_writer_keeps_most_of_the_disk_and_flushes_stay_short() {
    let mut disk = SimulatedDisk::new(10 * MB, &[(1, 30 * MB), (2, QUIET)]);
    disk.run(120);
    let outcome = disk.run(600);
    assert!(outcome.rates[0] > 7 * MB && outcome.longest_flush_ms < 200, "{outcome:?}");
    assert_eq!(outcome.rates[1], QUIET / 600 * 600);
}

#[test]
fn servers_get_equal_rates_however_many_databases_write() {
    let databases = [vec![(1, 3 * MB); 10], vec![(2, 30 * MB), (1, QUIET), (3, MB / 2)]].concat();
    let mut disk = SimulatedDisk::new(10 * MB, &databases);
    disk.run(120);
    let rates = disk.run(512).rates;
    let of_ten: u64 = rates[..10].iter().sum();
    assert!(of_ten.abs_diff(rates[10]) < MB / 10 && of_ten > 3 * MB, "{rates:?}");
    assert_eq!(rates[11..], [QUIET, MB / 2]);
}

#[test]
fn nobody_is_limited_on_a_fast_disk_or_without_a_neighbour_that_commits() {
    for (capacity, neighbour) in [(100 * MB, (2, QUIET)), (10 * MB, (2, 0)), (10 * MB, (1, QUIET))] {
        let outcome = SimulatedDisk::new(capacity, &[(1, 30 * MB), neighbour]).run(60);
        assert_eq!(outcome.limited_seconds, 0, "{neighbour:?}");
    }
}

#[test]
fn a_database_with_limits_is_protected_from_its_own_server() {
    let mut disk = SimulatedDisk::new(10 * MB, &[(1, 30 * MB), (1, QUIET)]);
    disk.databases[1].tenant.objective = Objective::default().with(Term::Cpu, 250);
    assert!(disk.run(60).limited_seconds > 50);
}

#[test]
fn the_limit_ends_with_the_load_or_with_the_neighbours_commits() {
    for stopped in 0..2 {
        let mut disk = SimulatedDisk::new(10 * MB, &[(1, 30 * MB), (2, QUIET)]);
        assert!(disk.run(60).limited_seconds > 50);
        disk.wanted[stopped] = 0;
        disk.run(40);
        assert_eq!(disk.run(10).limited_seconds, 0);
        assert!(disk.shares.heavy_writers().is_empty(), "the disk is still probed");
    }
}

#[test]
fn a_disk_that_is_slow_by_itself_limits_nobody_for_long() {
    let mut disk = SimulatedDisk::new(100 * MB, &[(1, 30 * MB), (2, QUIET)]);
    disk.idle_flush_ms = 80;
    let outcome = disk.run(600);
    assert!((1..45).contains(&outcome.limited_seconds), "{outcome:?}");

    disk.idle_flush_ms = 1;
    disk.run(15);
    disk.capacity = 10 * MB;
    assert!(disk.run(10).limited_seconds > 5, "it does not limit again after the disk's recovery");
}

#[test]
fn a_writer_is_back_at_speed_soon_after_a_stall_of_the_disk() {
    let mut disk = SimulatedDisk::new(500 * MB, &[(1, 100 * MB), (2, QUIET)]);
    disk.run(30);
    disk.idle_flush_ms = 1_000;
    disk.run(5);
    disk.idle_flush_ms = 1;
    disk.run(20);
    assert!(disk.run(1).rates[0] > 70 * MB);
}

#[test]
fn a_writer_far_below_the_limit_gets_no_verdict() {
    let mut disk = SimulatedDisk::new(10 * MB, &[(1, 30 * MB), (2, MB / 2)]);
    disk.run(5);
    let slowed = Vec::from_iter(disk.shares.verdicts(&disk.databases).into_iter().map(|(id, _)| id.0));
    assert_eq!(slowed, [0]);
}

#[test]
fn autovacuum_is_slowed_only_on_slow_disks() {
    assert_eq!([1, 10, 40, 200].map(|rate| vacuum_delay_ms(rate * MB)), [20, 16, 4, 2]);
}

#[test]
fn stalls_that_recur_whatever_the_limit_do_not_keep_it_low() {
    let mut disk = SimulatedDisk::new(500 * MB, &[(1, 30 * MB), (2, QUIET)]);
    let mut round = || {
        disk.idle_flush_ms = 1_000;
        disk.run(2);
        disk.idle_flush_ms = 1;
        disk.run(8).limited_seconds
    };
    let limited_seconds = Vec::from_iter((0..60).map(|_| round()));
    assert!(limited_seconds[1] > 0 && limited_seconds[59] == 0, "{limited_seconds:?}");
}

#[test]
fn a_limit_that_a_writer_escapes_is_given_up() {
    let mut disk = SimulatedDisk::new(10 * MB, &[(1, 30 * MB), (2, QUIET)]);
    disk.escapes = true;
    assert!((55..70).contains(&disk.run(300).limited_seconds));
}
