//! The cycle against made-up machines with thousands of tenants, each run from a seed.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

const CYCLE_MS: u64 = 10_000;
const MB: u64 = 1 << 20;
const TENANTS: u64 = 3_000;
const SEEDS: std::ops::Range<u64> = 0..8;

/// A few noisy tenants, some that are busy within reason, and many that are quiet or idle.
struct Tenants {
    dice: StdRng,
    demands: Vec<u64>,
    noisy: BTreeSet<DatabaseId>,
    cycle: ResourceCycle,
    /// Each period of throttling, by database.
    periods: BTreeMap<DatabaseId, Vec<(u64, Option<u64>)>>,
}

impl Tenants {
    fn new(seed: u64, resource: Resource) -> Tenants {
        let mut dice = StdRng::seed_from_u64(seed);
        let noisy: BTreeSet<_> =
            (0..dice.random_range(1..6)).map(|_| DatabaseId(dice.random_range(0..TENANTS))).collect();
        let demand = |at| match at % 300 {
            _ if noisy.contains(&DatabaseId(at)) => dice.random_range(80 * MB..300 * MB),
            0 => dice.random_range(MB..2 * MB),
            1..150 => dice.random_range(1..4_000),
            _ => 0,
        };
        let demands = (0..TENANTS).map(demand).collect();
        Tenants {
            dice,
            demands,
            noisy,
            cycle: ResourceCycle::new(resource, CYCLE_MS),
            periods: BTreeMap::new(),
        }
    }

    /// Lets everybody who is not throttled work, and returns their total load.
    fn step(&mut self, now_ms: u64, pressure: impl FnOnce(u64) -> Option<Pressure>) -> u64 {
        let throttled: BTreeSet<DatabaseId> = self.cycle.sanctions().map(|(database, _)| database).collect();
        let load = |(at, demand): (usize, &u64)| {
            let database = DatabaseId(at as u64);
            let used = if throttled.contains(&database) {
                0
            } else {
                demand * self.dice.random_range(70..130) / 100
            };
            TenantLoad { tenant: database, used, promised: 0, only_if_heavy: false }
        };
        let loads: Vec<TenantLoad> = self.demands.iter().enumerate().map(load).collect();
        let total = loads.iter().map(|load| load.used).sum();
        self.cycle.step(now_ms, pressure(total), &loads);
        let now: BTreeSet<DatabaseId> = self.cycle.sanctions().map(|(database, _)| database).collect();
        now.difference(&throttled)
            .for_each(|database| self.periods.entry(*database).or_default().push((now_ms, None)));
        for period in throttled
            .difference(&now)
            .filter_map(|database| self.periods.get(database).map(|_| *database))
            .collect::<Vec<_>>()
        {
            self.periods
                .entry(period)
                .or_default()
                .last_mut()
                .into_iter()
                .for_each(|last| last.1 = Some(now_ms));
        }
        total
    }

    fn judge(&self, cycles: u64) -> Result<(), String> {
        for (database, periods) in &self.periods {
            if !self.noisy.contains(database) {
                return Err(format!("{database} was punished for another's load"));
            }
            if periods.iter().any(|(from, to)| to.is_some_and(|to| to - from < CYCLE_MS)) {
                return Err(format!("{database} was throttled for less than a cycle"));
            }
            if periods.len() as u64 > u64::from(MAX_DOUBLINGS) + 1 + (cycles >> MAX_DOUBLINGS) {
                return Err(format!("{database} flapped {} times", periods.len()));
            }
        }
        Ok(())
    }
}

/// A disk whose flushes take a millisecond for each MB a second.
fn delay(total: u64) -> Option<Pressure> {
    Pressure::of_excess(total / MB, Thresholds { soft: 50, hard: 5_000 })
}

#[test]
fn a_slow_disk_costs_only_those_who_slow_it_and_they_do_not_flap() {
    for seed in SEEDS {
        let mut tenants = Tenants::new(seed, Resource::LogWriteDelay);
        let totals: Vec<u64> = (1..=200).map(|cycle| tenants.step(cycle * CYCLE_MS, delay)).collect();
        assert_eq!(tenants.judge(200), Ok(()), "seed {seed}");
        let overloaded = totals[40..].iter().filter(|total| delay(**total).is_some()).count();
        assert!(
            overloaded <= 10 * (tenants.noisy.len() + 1),
            "seed {seed}: overloaded in {overloaded} of 160 cycles"
        );
        tenants.noisy.iter().for_each(|database| tenants.demands[database.0 as usize] = 0);
        (201..=217).for_each(|cycle| _ = tenants.step(cycle * CYCLE_MS, delay));
        assert_eq!(tenants.cycle.sanctions().count(), 0, "seed {seed}: who calms down is released");
    }
}

#[test]
fn a_filling_disk_is_saved_by_stopping_those_who_fill_it() {
    let thresholds = Thresholds { soft: 60_000 * MB, hard: 20_000 * MB };
    for seed in SEEDS {
        let mut tenants = Tenants::new(seed, Resource::DataSpace);
        let (mut free, mut pressure) = (65_000 * MB, None);
        for second in 1..=400 {
            tenants.step(second * 1_000, |total| {
                free -= total;
                pressure = Pressure::of_space(free, thresholds, pressure);
                pressure
            });
        }
        assert_eq!(tenants.judge(40), Ok(()), "seed {seed}");
        assert_eq!(pressure.map(|pressure| pressure.level), Some(Level::Soft), "seed {seed}");
        (401..=411).for_each(|second| _ = tenants.step(second * 1_000, |_| None));
        assert_eq!(tenants.cycle.sanctions().count(), 0, "seed {seed}: room on the disk releases everybody");
    }
}

#[test]
fn above_the_hard_threshold_only_the_idle_and_the_promised_are_spared() {
    let mut cycle = ResourceCycle::new(Resource::DataSpace, CYCLE_MS);
    let uses = [(0, 0, false), (1, 0, false), (MB, 2 * MB, false), (1_000, 0, true), (50 * MB, 0, true)];
    let load = |(at, (used, promised, only_if_heavy))| TenantLoad {
        tenant: DatabaseId(at as u64),
        used,
        promised,
        only_if_heavy,
    };
    let loads: Vec<TenantLoad> = uses.into_iter().enumerate().map(load).collect();
    cycle.step(0, Pressure::of_space(1, Thresholds { soft: 15, hard: 5 }, None), &loads);
    let throttled: Vec<_> =
        cycle.sanctions().map(|(database, sanction)| (database.0, sanction.level)).collect();
    assert_eq!(throttled, [(1, Level::Hard), (4, Level::Soft)]);
}

#[test]
fn a_shortage_of_memory_is_laid_to_who_has_most_now() {
    let mut cycle = ResourceCycle::new(Resource::Memory, CYCLE_MS);
    let loads = |uses: [u64; 2]| {
        [0, 1].map(|at| TenantLoad {
            tenant: DatabaseId(at),
            used: uses[at as usize] * MB,
            promised: 0,
            only_if_heavy: false,
        })
    };
    (0..30).for_each(|second| cycle.step(second * 1_000, None, &loads([2_000, 0])));
    cycle.step(
        30_000,
        Pressure::of_memory(7, Thresholds { soft: 10, hard: 5 }, None),
        &loads([2_000, 8_000]),
    );
    assert_eq!(Vec::from_iter(cycle.sanctions().map(|(database, _)| database.0)), [1]);
}

#[test]
fn the_judge_catches_planted_faults() {
    let mut tenants = Tenants::new(0, Resource::LogWriteDelay);
    // A machine that always cries for help stops the innocent too.
    (1..=3).for_each(|cycle| _ = tenants.step(cycle * CYCLE_MS, |_| delay(u64::MAX)));
    assert!(tenants.judge(3).is_err_and(|fault| fault.contains("another's load")));
    let mut tenants = Tenants::new(0, Resource::LogWriteDelay);
    for cycle in 1..=60 {
        tenants.step(cycle * CYCLE_MS, delay);
        tenants.cycle.accounts.values_mut().for_each(|account| account.relapses = 0);
    }
    assert!(tenants.judge(60).is_err_and(|fault| fault.contains("flapped")));
}
