//! The size and the seed of a test run.
//!
//! `make test` runs each test at its quick size, from a fixed seed. `make test-all` runs it at its full size, from a
//! fresh seed, and adds the cluster tests marked `#[ignore = "make test-all"]`.

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

/// The seed where `QUORATE_SEED` names none.
const FIXED_SEED: u64 = 1;

/// Whether `QUORATE_TEST_SIZE=full` is set.
pub fn is_full() -> bool {
    std::env::var("QUORATE_TEST_SIZE").is_ok_and(|size| size == "full")
}

/// The value for the size of this run.
pub fn pick<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// The cases for the size of this run.
///
/// # Panics
/// If a quick case is not one of `all`.
pub fn select<T: Clone + PartialEq>(all: &[T], quick: &[T]) -> Vec<T> {
    assert!(quick.iter().all(|case| all.contains(case)), "a quick case is missing from the full run");
    pick(quick, all).to_vec()
}

/// Chooses `count` of the cases by the seed. A test of `make soak` has them all.
pub fn sample<T: Clone>(all: &[T], count: usize) -> Vec<T> {
    let mut cases = all.to_vec();
    cases.shuffle(&mut StdRng::seed_from_u64(seed()));
    cases.truncate(count);
    cases
}

/// The number from which a test derives its random choices.
///
/// # Panics
/// If `QUORATE_SEED` is not a number.
pub fn seed() -> u64 {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("QUORATE_SEED={text} is not a number"));
    std::env::var("QUORATE_SEED").map_or(FIXED_SEED, parse)
}
