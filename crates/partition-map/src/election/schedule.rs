//! When to start an election. Pure.

use quorate_tasks::Backoff;
use std::collections::VecDeque;
use tokio::time::{Duration, Instant};

/// Each voter uses its own clock, and Raft timestamps a request some time after it arrives.
const LEASE_MARGIN: Duration = Duration::from_millis(10);
/// The delay between ranks when the connection to the leader broke.
const LOST_STEP: Duration = Duration::from_millis(40);
/// The pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long an election takes on an idle machine with a fast disk, at most.
const ELECTION_TIME: Duration = Duration::from_millis(150);
/// Within this time, each term after the first [`FREE_TERMS`] doubles the waits.
const BACKOFF_WINDOW: Duration = Duration::from_secs(30);
const FREE_TERMS: usize = 2;
const MAX_DOUBLINGS: usize = 4;
const ELECTION_BACKOFF: Backoff =
    Backoff::new(ELECTION_TIME, ELECTION_TIME.saturating_mul(1 << MAX_DOUBLINGS));

/// Stretches the waits while terms follow each other quickly, as on machines that answer late.
#[derive(Debug, Default)]
pub(crate) struct RecentTerms {
    term: Option<u64>,
    /// When the latest terms began.
    began: VecDeque<Instant>,
}

impl RecentTerms {
    pub(crate) fn factor(&mut self, term: u64, now: Instant) -> u32 {
        if self.term.replace(term).is_some_and(|known| known != term) {
            self.began.push_front(now);
            self.began.truncate(FREE_TERMS + MAX_DOUBLINGS);
        }
        self.began.retain(|at| now < *at + BACKOFF_WINDOW);
        let extra_terms = self.began.len().saturating_sub(FREE_TERMS) as u32;
        (ELECTION_BACKOFF.delay_after(extra_terms + 1).as_millis() / ELECTION_TIME.as_millis()) as u32
    }
}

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
    /// When another candidate last asked for this node's vote.
    pub(crate) asked_to_vote: Option<Instant>,
    /// See [`RecentTerms`].
    pub(crate) factor: u32,
    /// See [`crate::contact::disk_wait`].
    pub(crate) disk_wait: Duration,
    /// How long fitter candidates go first.
    pub(crate) delay: Duration,
    /// This voter is fitter than the leader, so it does not wait for silence.
    pub(crate) challenges: bool,
}

impl ElectionTimes {
    /// How long an election is left to run before another one begins.
    pub(crate) fn election_time(&self) -> Duration {
        ELECTION_TIME * self.factor + self.disk_wait
    }
}

impl Schedule {
    /// When this voter polls, unless a leader contacts it first.
    pub(crate) fn due(&self, now: ElectionTimes) -> Instant {
        let silence = if now.leader_lost {
            self.lease + LEASE_MARGIN + LOST_STEP * now.rank
        } else {
            let span = self.max.saturating_sub(self.min);
            let backoff = ELECTION_TIME * (now.factor - 1);
            (self.min + span * now.rank / now.candidates.max(1)).max(self.lease + LEASE_MARGIN) + backoff
        };
        let others_end =
            now.asked_to_vote.filter(|at| *at > now.last_contact).map(|at| at + now.election_time());
        let pause = (RETRY_PAUSE + LOST_STEP * now.rank) * now.factor;
        let retry = now.last_attempt.max(others_end).map(|ended| ended + pause);
        let after_silence = retry.into_iter().fold(now.last_contact + silence + now.delay, Instant::max);
        if !now.challenges {
            return after_silence;
        }
        let busy_until = now.last_attempt.max(now.asked_to_vote);
        let challenge = busy_until.map_or(now.last_contact, |at| at + now.election_time() + pause);
        challenge.min(after_silence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn calm(last_contact: Instant) -> ElectionTimes {
        let (leader_lost, rank, last_attempt, asked_to_vote, disk_wait) = Default::default();
        ElectionTimes {
            last_contact,
            leader_lost,
            rank,
            candidates: 2,
            last_attempt,
            asked_to_vote,
            factor: 1,
            disk_wait,
            delay: Duration::ZERO,
            challenges: false,
        }
    }

    #[test]
    fn candidates_are_staggered_and_wait_for_the_lease() {
        let schedule = Schedule { lease: ms(250), min: ms(250), max: ms(500) };
        let last_contact = Instant::now();
        let base = calm(last_contact);
        assert_eq!(schedule.due(base) - last_contact, ms(260));
        assert_eq!(schedule.due(ElectionTimes { rank: 1, ..base }) - last_contact, ms(375));
        let lost = ElectionTimes { leader_lost: true, ..base };
        assert_eq!(schedule.due(lost) - last_contact, ms(260));
        assert_eq!(schedule.due(ElectionTimes { rank: 1, ..lost }) - last_contact, ms(300));
    }

    #[test]
    fn verdicts_make_a_candidate_earlier_or_later() {
        let schedule = Schedule { lease: ms(250), min: ms(250), max: ms(500) };
        let start = Instant::now();
        assert_eq!(schedule.due(ElectionTimes { delay: ms(2000), ..calm(start) }) - start, ms(2260));
        let fitter = ElectionTimes { challenges: true, ..calm(start) };
        assert_eq!(schedule.due(fitter), start);
        assert_eq!(schedule.due(ElectionTimes { last_attempt: Some(start), ..fitter }) - start, ms(200));
    }

    #[test]
    fn attempts_are_spaced() {
        let schedule = Schedule { lease: ms(250), min: ms(250), max: ms(500) };
        let last_contact = Instant::now();
        let attempt = last_contact + ms(400);
        let now =
            ElectionTimes { leader_lost: true, rank: 1, last_attempt: Some(attempt), ..calm(last_contact) };
        assert_eq!(schedule.due(now) - attempt, ms(90));
        assert_eq!(schedule.due(ElectionTimes { factor: 4, ..now }) - attempt, ms(360));
        let asked = ElectionTimes { asked_to_vote: Some(attempt), disk_wait: ms(900), ..now };
        assert_eq!(schedule.due(asked) - attempt, ms(150 + 900 + 90), "the other's election goes first");
    }

    #[test]
    fn quick_terms_double_the_waits_for_a_while() {
        let mut terms = RecentTerms::default();
        let now = Instant::now();
        assert_eq!(
            [1, 1, 2, 3, 4, 5, 6, 7, 8].map(|term| terms.factor(term, now)),
            [1, 1, 1, 1, 2, 4, 8, 16, 16]
        );
        assert_eq!(terms.factor(8, now + BACKOFF_WINDOW), 1);
    }
}
