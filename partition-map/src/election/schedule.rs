//! When to start an election. Pure.

use tokio::time::{Duration, Instant};

/// Each voter uses its own clock, and Raft timestamps a request some time after it arrives.
const LEASE_MARGIN: Duration = Duration::from_millis(10);
/// The delay between ranks when the connection to the leader broke.
const LOST_STEP: Duration = Duration::from_millis(40);
/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// No voter grants a vote within the leader's lease.
    pub(crate) lease: Duration,
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

/// What the schedule depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) heard_at: Instant,
    /// The connection to the leader broke.
    pub(crate) leader_lost: bool,
    /// This node's rank among the voters other than the leader, from 0.
    pub(crate) place: u32,
    /// The number of those voters.
    pub(crate) line: u32,
    pub(crate) last_attempt: Option<Instant>,
}

impl Schedule {
    /// When this voter polls, unless a leader contacts it first.
    pub(crate) fn due(&self, now: Now) -> Instant {
        let silence = if now.leader_lost {
            self.lease + LEASE_MARGIN + LOST_STEP * now.place
        } else {
            let span = self.max.saturating_sub(self.min);
            (self.min + span * now.place / now.line.max(1)).max(self.lease + LEASE_MARGIN)
        };
        let due = now.heard_at + silence;
        match now.last_attempt {
            Some(attempt) => due.max(attempt + RETRY_PAUSE + LOST_STEP * now.place),
            None => due,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn candidates_are_staggered_and_wait_for_the_lease() {
        let schedule = Schedule { lease: ms(250), min: ms(250), max: ms(500) };
        let heard_at = Instant::now();
        let base = Now { heard_at, leader_lost: false, place: 0, line: 2, last_attempt: None };
        assert_eq!(schedule.due(base) - heard_at, ms(260));
        assert_eq!(schedule.due(Now { place: 1, ..base }) - heard_at, ms(375));
        let lost = Now { leader_lost: true, ..base };
        assert_eq!(schedule.due(lost) - heard_at, ms(260));
        assert_eq!(schedule.due(Now { place: 1, ..lost }) - heard_at, ms(300));
    }

    #[test]
    fn attempts_are_spaced() {
        let schedule = Schedule { lease: ms(250), min: ms(250), max: ms(500) };
        let heard_at = Instant::now();
        let attempt = heard_at + ms(400);
        let now = Now { heard_at, leader_lost: true, place: 1, line: 2, last_attempt: Some(attempt) };
        assert_eq!(schedule.due(now) - attempt, ms(90));
    }
}
