//! The clock of leases and failure detection: `CLOCK_BOOTTIME`. It keeps running while the machine is
//! suspended, so a suspension cannot extend a lease. Machines compare only differences, never readings.

pub mod background;

use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// Nanoseconds of this machine's CLOCK_BOOTTIME.
pub type BootTime = u64;

pub fn boot_now() -> BootTime {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}

/// The wall clock, for dates that people and certificates use. No guarantee depends on it.
pub fn unix_ms() -> u64 {
    let now = clock_gettime(ClockId::Realtime);
    u64::try_from(now.tv_sec * 1_000 + now.tv_nsec / 1_000_000).unwrap_or(0)
}

/// A duration in the unit of [`BootTime`].
pub const fn nanos(duration: Duration) -> u64 {
    let nanos = duration.as_nanos();
    if nanos > u64::MAX as u128 { u64::MAX } else { nanos as u64 }
}

/// Milliseconds between two readings, or zero if they are out of order.
pub const fn millis_between(earlier: BootTime, later: BootTime) -> u64 {
    later.saturating_sub(earlier) / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_time_does_not_go_back() {
        let first = boot_now();
        assert!(first > 0);
        assert!(boot_now() >= first);
        assert_eq!(nanos(Duration::MAX), u64::MAX);
        assert_eq!(millis_between(5_000_000, 7_900_000), 2);
        assert_eq!(millis_between(7, 5), 0);
    }
}
