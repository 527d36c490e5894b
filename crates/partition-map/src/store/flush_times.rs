//! How long the store's transactions take. Pure.

use tokio::time::{Duration, Instant};

/// An idle map writes nothing, so a slow transaction must stop counting against its disk by itself.
const RECENT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct FlushTimes {
    under_way_since: Option<Instant>,
    /// When the last transaction ended, and how long it took.
    last: Option<(Instant, Duration)>,
    /// A slow transaction counts half as much after each further one.
    pub(super) fading_peak: Duration,
}

impl FlushTimes {
    pub(super) fn begin(&mut self, now: Instant) {
        self.under_way_since = Some(now);
    }

    pub(super) fn end(&mut self, now: Instant) {
        let took = self.under_way_since.take().map_or(Duration::ZERO, |since| now - since);
        self.last = Some((now, took));
        self.fading_peak = took.max(self.fading_peak / 2);
    }

    pub(super) fn wait(&self, now: Instant) -> Duration {
        let under_way = self.under_way_since.map(|since| now.saturating_duration_since(since));
        let recent = self.last.filter(|(ended, _)| now < *ended + RECENT).map(|(_, took)| took);
        under_way.max(recent).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_flush_counts_while_it_runs_and_shortly_after() {
        let start = Instant::now();
        let slow = Duration::from_secs(7);
        let mut times = FlushTimes::default();
        times.begin(start);
        assert_eq!(times.wait(start + slow), slow);
        times.end(start + slow);
        assert_eq!(times.wait(start + slow + RECENT / 2), slow);
        assert_eq!(times.wait(start + slow + RECENT), Duration::ZERO);
    }
}
