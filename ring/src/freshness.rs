//! Replay protection: a recorded datagram must not count as a heartbeat, report or lease request.
//!
//! Each run of a node's process has an incarnation and numbers its datagrams. One run per peer is *current*.
//! Each of its datagrams is accepted once, within a sliding window that tolerates reordering. A datagram of
//! any other run is dropped and triggers a challenge with a random nonce; the run that answers becomes
//! current. A restart thus costs one round trip. No clocks are compared, so a wall clock that was set back
//! does not matter.

use quorate_clock::BootTime;
use std::time::Duration;

/// How far a datagram may be behind the newest of its run.
pub const WINDOW: u64 = 64;
/// How long a challenge can be answered.
pub const CHALLENGE_LIFETIME: Duration = Duration::from_secs(2);
/// Minimum interval between repetitions of a challenge.
pub const CHALLENGE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// From the current run, and not seen before.
    Fresh,
    /// From the current run, but a duplicate or older than the window.
    Stale,
    /// From a run that has not answered a challenge.
    UnknownRun,
}

/// Replay protection for one peer.
#[derive(Debug, Default)]
pub struct PeerRuns {
    current: Option<Run>,
    challenge: Option<Challenge>,
}

#[derive(Debug)]
struct Run {
    incarnation: u64,
    newest: u64,
    /// Bit `i`: the datagram `newest - i` was seen.
    seen: u64,
}

#[derive(Debug)]
struct Challenge {
    nonce: u64,
    made: BootTime,
    sent: BootTime,
}

impl PeerRuns {
    /// Classifies a datagram and marks it as seen.
    pub fn check(&mut self, incarnation: u64, sequence: u64) -> Freshness {
        match &mut self.current {
            Some(run) if run.incarnation == incarnation => run.check(sequence),
            Some(_) | None => Freshness::UnknownRun,
        }
    }

    /// Returns the nonce to send if a challenge is due. A new challenge uses `random`.
    pub fn challenge(&mut self, now: BootTime, random: u64) -> Option<u64> {
        match &mut self.challenge {
            Some(open) if !is_over(open.made, now, CHALLENGE_LIFETIME) => {
                if !is_over(open.sent, now, CHALLENGE_INTERVAL) {
                    return None;
                }
                open.sent = now;
                Some(open.nonce)
            }
            Some(_) | None => {
                self.challenge = Some(Challenge { nonce: random, made: now, sent: now });
                Some(random)
            }
        }
    }

    /// Returns whether the answer matches the open challenge. If so, its run becomes current.
    pub fn answer(&mut self, now: BootTime, nonce: u64, incarnation: u64, sequence: u64) -> bool {
        let is_right = self
            .challenge
            .as_ref()
            .is_some_and(|open| open.nonce == nonce && !is_over(open.made, now, CHALLENGE_LIFETIME));
        if is_right {
            self.challenge = None;
            self.current = Some(Run { incarnation, newest: sequence, seen: u64::MAX });
        }
        is_right
    }
}

impl Run {
    fn check(&mut self, sequence: u64) -> Freshness {
        if sequence > self.newest {
            let ahead = sequence - self.newest;
            self.seen = if ahead < WINDOW { self.seen << ahead | 1 } else { 1 };
            self.newest = sequence;
            return Freshness::Fresh;
        }
        let behind = self.newest - sequence;
        if behind >= WINDOW || self.seen >> behind & 1 == 1 {
            return Freshness::Stale;
        }
        self.seen |= 1 << behind;
        Freshness::Fresh
    }
}

fn is_over(since: BootTime, now: BootTime, limit: Duration) -> bool {
    now.saturating_sub(since) >= quorate_clock::nanos(limit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Freshness::{Fresh, Stale, UnknownRun};

    const MS: u64 = 1_000_000;

    /// A peer whose current run is 9, which answered with datagram 100.
    fn session() -> PeerRuns {
        let mut session = PeerRuns::default();
        assert_eq!(session.check(9, 99), UnknownRun);
        assert_eq!(session.challenge(0, 5), Some(5));
        assert!(session.answer(MS, 5, 9, 100));
        session
    }

    #[test]
    fn each_datagram_counts_once() {
        let mut session = session();
        let order = [101, 101, 104, 102, 102, 103, 100, 99, 168, 104, 105, 105, 300, 236, 237, 237];
        let worth = order.map(|sequence| session.check(9, sequence));
        let expected = [
            Fresh, Stale, Fresh, Fresh, Stale, Fresh, Stale, Stale, Fresh, Stale, Fresh, Stale, Fresh, Stale,
            Fresh, Stale,
        ];
        assert_eq!(worth, expected);
    }

    #[test]
    fn the_largest_numbers_do_not_overflow() {
        let mut session = session();
        assert_eq!(session.check(9, u64::MAX), Fresh);
        assert_eq!(session.check(9, u64::MAX), Stale);
        assert_eq!(session.check(9, 0), Stale);
    }

    #[test]
    fn an_old_run_replayed_is_challenged_and_changes_nothing() {
        let mut session = session();
        assert_eq!(session.check(8, 500), UnknownRun);
        assert_eq!(session.challenge(10 * MS, 77), Some(77));
        assert!(!session.answer(11 * MS, 5, 8, 501), "the answer to an earlier challenge");
        assert_eq!(session.check(9, 101), Fresh, "the current run is still the current one");
    }

    #[test]
    fn a_restarted_peer_is_current_after_its_answer() {
        let mut session = session();
        assert_eq!(session.check(3, 1), UnknownRun, "incarnations need not grow");
        assert_eq!(session.challenge(10 * MS, 77), Some(77));
        assert!(session.answer(11 * MS, 77, 3, 2));
        assert!(!session.answer(11 * MS, 77, 3, 2), "a challenge is answered once");
        assert_eq!(session.check(3, 3), Fresh);
        assert_eq!(session.check(3, 1), Stale, "sent before it had proven anything");
        assert_eq!(session.check(9, 102), UnknownRun);
    }

    #[test]
    fn challenges_are_rare_and_end() {
        let mut session = PeerRuns::default();
        assert_eq!(session.challenge(0, 1), Some(1));
        assert_eq!(session.challenge(19 * MS, 2), None);
        assert_eq!(session.challenge(20 * MS, 3), Some(1), "sent again, so that a slow answer still fits");
        assert!(!session.answer(2_000 * MS, 1, 9, 1));
        assert_eq!(session.challenge(2_000 * MS, 4), Some(4));
        assert!(session.answer(2_100 * MS, 4, 9, 1));
    }
}
