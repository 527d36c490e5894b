//! The time that a request with entries, or with a part of a snapshot, gets on top of openraft's deadline. Pure.
//!
//! openraft repeats a request that timed out, unchanged. With a fixed deadline a follower on a slow link would never
//! catch up, and the repetitions would fill its link.

use quorate_tasks::Backoff;
use std::time::Duration;

/// The rate that a first attempt allows for, about 1 Mbit/s.
const BYTES_PER_MS: u64 = 125;
/// The unit of the allowance for a long round trip, as behind a full queue.
const ROUND_TRIP: Duration = Duration::from_millis(100);
const MAX_DOUBLINGS: u32 = 4;
const LONGEST_TRANSFER: Duration = Duration::from_secs(600);

/// The allowance for one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransferAllowance {
    doublings: u32,
}

impl TransferAllowance {
    pub(crate) fn time_for(self, bytes: u64) -> Duration {
        let sending = Duration::from_millis(bytes / BYTES_PER_MS);
        let backoff = Backoff::new(sending + ROUND_TRIP, LONGEST_TRANSFER + ROUND_TRIP);
        backoff.delay_after(self.doublings + 1).saturating_sub(ROUND_TRIP)
    }

    pub(crate) fn can_grow(self) -> bool {
        self.doublings < MAX_DOUBLINGS
    }

    pub(crate) fn record_timeout(&mut self) {
        self.doublings = (self.doublings + 1).min(MAX_DOUBLINGS);
    }

    /// `excess` is the time that the reply took beyond openraft's deadline.
    pub(crate) fn record_reply(&mut self, bytes: u64, excess: Duration) {
        if excess <= TransferAllowance::default().time_for(bytes) {
            self.doublings = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_grows_with_timeouts_and_stays_while_it_is_needed() {
        let bytes = 125_000;
        let mut allowance = TransferAllowance::default();
        assert_eq!(allowance.time_for(bytes), Duration::from_secs(1));
        (0..100).for_each(|_| allowance.record_timeout());
        allowance.record_reply(bytes, Duration::from_secs(9));
        assert_eq!(allowance.time_for(bytes), Duration::from_millis(17_500));
        assert_eq!(allowance.time_for(1 << 40), LONGEST_TRANSFER);
        allowance.record_reply(bytes, Duration::ZERO);
        assert_eq!(allowance.time_for(bytes), Duration::from_secs(1));
    }
}
