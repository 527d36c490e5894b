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
pub(crate) struct ElectionTimes {
    pub(crate) last_contact: Instant,
    /// The connection to the leader broke.
    pub(crate) leader_lost: bool,
    /// This node's rank among the voters other than the leader, from 0.
    pub(crate) rank: u32,
    /// The number of those voters.
    pub(crate) candidates: u32,
    pub(crate) last_attempt: Option<Instant>,
}

impl Schedule {
    /// When this voter polls, unless a leader contacts it first.
    pub(crate) fn due(&self, now: ElectionTimes) -> Instant {
        let silence = if now.leader_lost {
            self.lease + LEASE_MARGIN + LOST_STEP * now.rank
        } else {
            let span = self.max.saturating_sub(self.min);
            (self.min + span * now.rank / now.candidates.max(1)).max(self.lease + LEASE_MARGIN)
        };
        let due = now.last_contact + silence;
        match now.last_attempt {
            Some(attempt) => due.max(attempt + RETRY_PAUSE + LOST_STEP * now.rank),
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
        let last_contact = Instant::now();
        let base =
            ElectionTimes { last_contact, leader_lost: false, rank: 0, candidates: 2, last_attempt: None };
        assert_eq!(schedule.due(base) - last_contact, ms(260));
        assert_eq!(schedule.due(ElectionTimes { rank: 1, ..base }) - last_contact, ms(375));
        let lost = ElectionTimes { leader_lost: true, ..base };
        assert_eq!(schedule.due(lost) - last_contact, ms(260));
        assert_eq!(schedule.due(ElectionTimes { rank: 1, ..lost }) - last_contact, ms(300));
    }

    #[test]
    fn attempts_are_spaced() {
        let schedule = Schedule { lease: ms(250), min: ms(250), max: ms(500) };
        let last_contact = Instant::now();
        let attempt = last_contact + ms(400);
        let now = ElectionTimes {
            last_contact,
            leader_lost: true,
            rank: 1,
            candidates: 2,
            last_attempt: Some(attempt),
        };
        assert_eq!(schedule.due(now) - attempt, ms(90));
    }
}
