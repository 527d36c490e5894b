//! Estimates from samples how long a standby needs to replay the WAL that it knows of.

use quorate_model::Lsn;
use std::collections::VecDeque;

/// The rate of replay is that of about this time.
const WINDOW_MS: u64 = 10_000;
/// A moment of slow replay says little, so the estimate is at most this many times as long as the lag has lasted.
const MAX_EXTRAPOLATION: u64 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplayLag {
    pub bytes: u64,
    /// Zero if replay has passed what was known at the sample before.
    pub ms: u64,
    /// Bytes a second. Only a standby that lags shows what it can do.
    pub rate: u64,
}

#[derive(Debug, Default)]
pub struct ReplayMeter {
    /// Times and positions of replay since it last kept up, oldest first.
    samples: VecDeque<(u64, Lsn)>,
    kept_up_ms: u64,
    end: Lsn,
    lag: ReplayLag,
}

impl ReplayMeter {
    pub fn lag(&self) -> ReplayLag {
        self.lag
    }

    pub fn replayed(&self) -> Option<Lsn> {
        self.samples.back().map(|(_, replayed)| *replayed)
    }

    pub fn observe(&mut self, now_ms: u64, replayed: Lsn, end: Lsn) {
        let (bytes, end_before) = (end.since(replayed), std::mem::replace(&mut self.end, end));
        let has_restarted = self.samples.back().is_none_or(|(_, before)| replayed < *before);
        if bytes == 0 || replayed >= end_before || has_restarted {
            (self.samples, self.kept_up_ms) = ([(now_ms, replayed)].into(), now_ms);
            self.lag = ReplayLag { bytes, ms: u64::from(has_restarted && bytes > 0), rate: 0 };
            return;
        }
        self.samples.push_back((now_ms, replayed));
        while self.samples.get(1).is_some_and(|(at_ms, _)| at_ms + WINDOW_MS < now_ms) {
            self.samples.pop_front();
        }
        let (from_ms, from) = self.samples[0];
        let rate = replayed.since(from).saturating_mul(1_000) / now_ms.saturating_sub(from_ms).max(1);
        let lasted_ms = now_ms.saturating_sub(self.kept_up_ms);
        let ms = bytes
            .saturating_mul(1_000)
            .checked_div(rate)
            .map_or(lasted_ms, |ms| ms.min(MAX_EXTRAPOLATION * lasted_ms));
        self.lag = ReplayLag { bytes, ms: ms.max(1), rate };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimates, in seconds, for positions that are sampled once a second.
    fn course(samples: impl Iterator<Item = (u64, u64)>) -> Vec<u64> {
        let mut meter = ReplayMeter::default();
        let observe = |(second, (replayed, end)): (u64, (u64, u64))| {
            meter.observe(second * 1_000, Lsn(replayed << 20), Lsn(end << 20));
            meter.lag().ms.div_ceil(1_000)
        };
        (0..).zip(samples).map(observe).collect()
    }

    #[test]
    fn the_estimate_is_the_time_that_is_left() {
        assert_eq!(course((0..4).map(|at| (at * 50, at * 50 + 3))), [1, 0, 0, 0], "busy, and keeping up");
        let burst = course((0..=40).map(|at| (at * 10, 400)));
        assert_eq!([burst[1], burst[10], burst[39], burst[40]], [4, 30, 1, 0]);
        assert_eq!(course((0..4).map(|_| (7, 9))), [1, 1, 2, 3], "standing still");
    }
}
