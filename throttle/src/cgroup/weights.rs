//! Turns promises into weights, in hundredths of a processor. Pure.

use std::ops::RangeInclusive;

/// That of `cpu.weight`.
const RANGE: RangeInclusive<u64> = 1..=10_000;

/// So that a database without a promise never stands still.
const LEAST_UNPROMISED: u64 = 50;

/// The weight of each instance from its promise, in thousandths of a processor like `unpromised`. Those without one
/// divide that, so a promise's part of all weights is about its part of the machine or more.
pub fn weights(unpromised: u64, promises: &[Option<u64>]) -> Vec<u64> {
    let each = unpromised / promises.iter().filter(|promise| promise.is_none()).count().max(1) as u64;
    promises
        .iter()
        .map(|promise| clamp(promise.unwrap_or(each.clamp(LEAST_UNPROMISED, 1_000)) / 10))
        .collect()
}

/// Every tenant's results and log pass through the daemon, and so do the heartbeats.
pub fn of_daemon(millicores: u64) -> u64 {
    clamp(millicores * 4 / 10)
}

fn clamp(weight: u64) -> u64 {
    weight.clamp(*RANGE.start(), *RANGE.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_without_a_promise_divide_the_rest() {
        assert_eq!(weights(750, &[Some(1_000), Some(250), None, None, None]), [100, 25, 25, 25, 25]);
        assert_eq!(weights(64_000, &[Some(50), None]), [5, 100]);
        assert_eq!(weights(0, &[Some(2_000), None]), [200, 5]);
    }
}
