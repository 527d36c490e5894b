//! Lengthens the pause between moves of a database's primary while they do not help. Pure.

use quorate_model::DatabaseId;
use quorate_tasks::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;

const MOVE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(300));
/// A move has helped if no other follows for this long after its pause.
const CALM_MS: u64 = 30_000;

#[derive(Default)]
pub struct MovePacing {
    /// The number of moves in a row, and the end of the last one's pause.
    series: BTreeMap<DatabaseId, (u32, u64)>,
}

impl MovePacing {
    pub fn record(&mut self, database: DatabaseId, now_ms: u64) {
        self.series.retain(|_, (_, until_ms)| now_ms < *until_ms + CALM_MS);
        let (count, until_ms) = self.series.entry(database).or_default();
        *count += 1;
        *until_ms = now_ms + MOVE_BACKOFF.delay_after(*count).as_millis() as u64;
    }

    pub fn rests_until_ms(&self, database: DatabaseId) -> u64 {
        self.series.get(&database).map_or(0, |(_, until_ms)| *until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_back_off_until_one_helps() {
        let mut pacing = MovePacing::default();
        let pauses = [0, 4_000, 12_000, 28_000 + CALM_MS].map(|now_ms| {
            pacing.record(DatabaseId(1), now_ms);
            pacing.rests_until_ms(DatabaseId(1)) - now_ms
        });
        assert_eq!(pauses, [4_000, 8_000, 16_000, 4_000]);
    }
}
