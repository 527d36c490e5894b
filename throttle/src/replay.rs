//! How fast a database may write WAL while a replica lags. Pure.

/// A replica that hardly replays is faulty, and is replaced. Until then the database stays usable.
const LEAST_RATE: u64 = 256 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub struct ReplayLoad {
    /// How long its backlog takes.
    pub lag_ms: u64,
    /// Bytes a second that it replays.
    pub rate: u64,
    /// The longest that a backlog may take.
    pub limit_ms: u64,
    /// A new copy only has to gain on the writers.
    pub is_new_copy: bool,
}

impl ReplayLoad {
    /// Bytes a second. At half the limit the writers get what is replayed, and beyond it less, so the lag settles there.
    pub fn allowed_rate(self, is_slowed: bool) -> Option<u64> {
        let lag_percent = self.lag_ms.saturating_mul(100) / self.limit_ms.max(1);
        let percent = 150u64.saturating_sub(lag_percent).max(if self.is_new_copy { 75 } else { 25 });
        (lag_percent >= if is_slowed { 25 } else { 50 }).then(|| (self.rate / 100 * percent).max(LEAST_RATE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest and the last lag, in seconds, of ten minutes in which writers want `wanted` MB/s and 10 are replayed.
    fn course(wanted: u64, mut backlog: u64, is_new_copy: bool) -> (u64, u64) {
        let (rate, mut allowed, mut longest) = (10 << 20, None, 0);
        for _ in 0..600 {
            backlog = (backlog + allowed.unwrap_or(u64::MAX).min(wanted << 20)).saturating_sub(rate);
            let load = ReplayLoad { lag_ms: backlog * 1_000 / rate, rate, limit_ms: 30_000, is_new_copy };
            allowed = load.allowed_rate(allowed.is_some());
            longest = longest.max(backlog / rate);
        }
        (longest, backlog / rate)
    }

    #[test]
    fn the_lag_settles_within_its_limit() {
        assert_eq!(course(9, 0, false), (0, 0));
        assert_eq!(course(50, 0, false), (16, 15));
        assert_eq!(course(50, 1_000 << 20, true).1, 15);
    }
}
