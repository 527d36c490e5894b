//! The tiers that every cluster has. The map's decisions depend on their values, so no release may change them.

use super::{Objective, Term};

pub const BUILT_IN_TIERS: [&str; 3] = ["basic", "standard", "premium"];

const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;
const DAY: u64 = 86_400_000;

/// One column for each of [`BUILT_IN_TIERS`]; zero is no limit.
const VALUES: [(Term, [u64; 3]); 10] = [
    (Term::Cpu, [50, 250, 1_000]),
    (Term::CpuMax, [500, 2_000, 0]),
    (Term::SessionMemory, [64 * MB, 256 * MB, GB]),
    (Term::TempFiles, [GB, 10 * GB, 100 * GB]),
    (Term::Storage, [2 * GB, 50 * GB, 500 * GB]),
    (Term::LogRate, [2 * MB, 10 * MB, 50 * MB]),
    (Term::Sessions, [300, 1_000, 10_000]),
    (Term::ActiveStatements, [30, 60, 200]),
    (Term::LoginsPerSecond, [20, 100, 500]),
    (Term::TransactionAge, [DAY, DAY, DAY]),
];

pub(crate) fn built_in(name: &str) -> Option<Objective> {
    let column = BUILT_IN_TIERS.iter().position(|known| *known == name)?;
    let values = VALUES.iter().filter(|(_, values)| values[column] > 0);
    Some(values.fold(Objective::default(), |all, (term, values)| all.with(*term, values[column])))
}
