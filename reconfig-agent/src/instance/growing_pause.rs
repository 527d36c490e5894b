//! Pauses between looks at something that PostgreSQL is about to finish.
//!
//! A look takes the processor from the very process that it waits for. So the pauses grow with the wait: a quick step is
//! seen at once, and many slow ones do not keep a machine busy with asking.

use std::time::Duration;
use tokio::time::Instant;

/// A wait is at most this fraction longer than what it waits for.
const OVERSHOOT: u32 = 8;
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

pub struct GrowingPause {
    began: Instant,
    shortest: Duration,
}

impl GrowingPause {
    pub fn from(shortest: Duration) -> GrowingPause {
        GrowingPause { began: Instant::now(), shortest }
    }

    pub async fn pause(&self) {
        tokio::time::sleep(pause_after(self.began.elapsed(), self.shortest)).await;
    }
}

fn pause_after(waited: Duration, shortest: Duration) -> Duration {
    (waited / OVERSHOOT).min(LONGEST_PAUSE).max(shortest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_of_waiting_takes_few_looks_and_a_short_wait_is_not_prolonged() {
        let ms = Duration::from_millis;
        let looks: Vec<_> = std::iter::successors(Some(ms(0)), |at| Some(*at + pause_after(*at, ms(1))))
            .take_while(|at| *at < ms(1_000))
            .collect();
        assert!(looks.len() < 60, "{}", looks.len());
        assert_eq!(looks[8], ms(8));
    }
}
