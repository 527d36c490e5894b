//! Slows the guessing of passwords.
//!
//! The pause comes before the client learns the outcome, whether its password was right or not. Otherwise a guesser would
//! take the lack of a quick answer for a no. Attempts at one role from one address also take turns, so that many
//! connections are no faster than one. They do not once the role has logged in from that address: many clients may share
//! it, and a few with a stale password would take all turns.

use quorate_model::ServerId;
use quorate_tasks::Backoff;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Failures that cost nothing: of a role from an address, and of a role or an address altogether.
const FREE: u32 = 5;
const FREE_IN_ALL: u32 = 50;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PROVEN_PAUSE: Duration = Duration::from_millis(500);
/// An attempt whose turn is further away is refused.
const LONGEST_WAIT: Duration = Duration::from_secs(10);
/// Failures are forgotten after this long without one.
const MEMORY: Duration = Duration::from_secs(600);
/// Entries of each table.
const MAX_ENTRIES: usize = 16_384;
/// Origins that a report names.
const MAX_NAMED: usize = 1_000;

/// Who tries to log in as whom.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoginAttempt {
    pub address: Option<IpAddr>,
    /// `None` at the admin port.
    pub server: Option<ServerId>,
    pub role: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginPace {
    /// Tell the outcome after this pause.
    After(Duration),
    /// Refuse without telling it.
    Refuse,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Suspect {
    Pair(LoginAttempt),
    Role(Option<ServerId>, String),
    Address(Option<IpAddr>),
}

#[derive(Clone, Copy, Debug, Default)]
struct FailureStreak {
    count: u32,
    /// When the last attempt was, or will be, answered.
    last: Duration,
}

/// Times count from any fixed instant.
#[derive(Debug, Default)]
pub struct LoginFailures {
    streaks: BTreeMap<Suspect, FailureStreak>,
    /// Who has logged in, and when. Failures elsewhere do not slow them.
    proven: BTreeMap<LoginAttempt, Duration>,
    untold: BTreeMap<LoginAttempt, u64>,
    untold_in_all: u64,
}

fn pause(failures: u32, free: u32) -> Duration {
    let backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    failures.checked_sub(free).map_or(Duration::ZERO, |extra| backoff.delay_after(extra + 1))
}

impl LoginFailures {
    pub fn judge(&mut self, attempt: LoginAttempt, is_right: bool, now: Duration) -> LoginPace {
        let pair = Suspect::Pair(attempt.clone());
        let wider = [Suspect::Role(attempt.server, attempt.role.clone()), Suspect::Address(attempt.address)];
        let streak = |suspect| {
            self.streaks.get(suspect).copied().filter(|s| now < s.last + MEMORY).unwrap_or_default()
        };
        let (own, others) = (streak(&pair), wider.each_ref().map(streak));
        let (turn, wait) = if self.proven.contains_key(&attempt) {
            (now, pause(own.count, FREE).min(LONGEST_PROVEN_PAUSE))
        } else {
            let turn = if own.count < FREE { now } else { own.last.max(now) + pause(own.count, FREE) };
            (
                turn,
                others.iter().map(|streak| pause(streak.count, FREE_IN_ALL)).fold(turn - now, Duration::max),
            )
        };
        if is_right && wait <= LONGEST_WAIT {
            self.streaks.remove(&pair);
            make_room(&mut self.proven, |at| *at);
            self.proven.insert(attempt, now);
            return LoginPace::After(wait);
        }
        self.untold_in_all += 1;
        if self.untold.len() < MAX_NAMED || self.untold.contains_key(&attempt) {
            *self.untold.entry(attempt).or_default() += 1;
        }
        if wait > LONGEST_WAIT {
            return LoginPace::Refuse;
        }
        make_room(&mut self.streaks, |streak| streak.last);
        self.streaks.insert(pair, FailureStreak { count: own.count.saturating_add(1), last: turn });
        for (suspect, streak) in wider.into_iter().zip(others) {
            self.streaks.insert(suspect, FailureStreak { count: streak.count.saturating_add(1), last: now });
        }
        LoginPace::After(wait)
    }

    /// The failures since the last call: their number, and their origins with the most frequent first.
    pub fn take_untold(&mut self) -> (u64, Vec<(LoginAttempt, u64)>) {
        let mut origins = Vec::from_iter(std::mem::take(&mut self.untold));
        origins.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        (std::mem::take(&mut self.untold_in_all), origins)
    }
}

/// Forgets the older half of a full table.
fn make_room<K: Ord, V>(table: &mut BTreeMap<K, V>, time: impl Fn(&V) -> Duration) {
    if table.len() >= MAX_ENTRIES {
        let mut times = Vec::from_iter(table.values().map(&time));
        let median = *times.select_nth_unstable(MAX_ENTRIES / 2).1;
        table.retain(|_, value| time(value) > median);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_ONCE: LoginPace = LoginPace::After(Duration::ZERO);
    const NOW: Duration = Duration::from_secs(1);

    fn attempt(host: u32, role: &str) -> LoginAttempt {
        let address = Some(std::net::Ipv4Addr::from_bits(host).into());
        LoginAttempt { address, server: Some(ServerId(1)), role: role.to_owned() }
    }

    #[test]
    fn many_connections_guess_no_faster_than_one() {
        let (mut failures, mut answered) = (LoginFailures::default(), 0);
        for ms in 0..100_000 {
            let pace = failures.judge(attempt(1, "u"), false, Duration::from_millis(ms));
            answered += u32::from(pace != LoginPace::Refuse);
        }
        assert!((50..70).contains(&answered), "{answered} guesses in 100 s");
        let end = Duration::from_secs(100);
        assert_ne!(failures.judge(attempt(1, "u"), true, end), AT_ONCE, "a right guess would show");
        assert_eq!(failures.take_untold().1[0].0, attempt(1, "u"));
        assert_eq!(failures.judge(attempt(1, "u"), false, end + 2 * MEMORY), AT_ONCE);
    }

    #[test]
    fn guessers_elsewhere_slow_newcomers_but_not_who_has_logged_in() {
        let mut failures = LoginFailures::default();
        for typo in [false, false, true] {
            assert_eq!(failures.judge(attempt(0, "u"), typo, NOW), AT_ONCE);
        }
        for other in 1..100 {
            failures.judge(attempt(other, "u"), false, NOW);
            failures.judge(attempt(0, &other.to_string()), false, NOW);
        }
        assert_eq!(failures.judge(attempt(0, "u"), true, NOW), AT_ONCE);
        assert_eq!(failures.judge(attempt(500, "v"), true, NOW), AT_ONCE);
        for newcomer in [attempt(500, "u"), attempt(0, "v")] {
            assert_eq!(failures.judge(newcomer, true, NOW), LoginPace::After(LONGEST_PAUSE));
        }
    }

    #[test]
    fn stale_clients_do_not_lock_out_those_that_share_their_address() {
        let mut failures = LoginFailures::default();
        failures.judge(attempt(1, "u"), true, NOW);
        (0..1_000).for_each(|_| _ = failures.judge(attempt(1, "u"), false, NOW));
        assert_eq!(failures.judge(attempt(1, "u"), true, NOW), LoginPace::After(LONGEST_PROVEN_PAUSE));
    }

    #[test]
    fn memory_is_bounded() {
        let mut failures = LoginFailures::default();
        for host in 0..4 * MAX_ENTRIES as u32 {
            failures.judge(attempt(host, "u"), host % 2 == 0, NOW * host);
        }
        assert!(failures.streaks.len().max(failures.proven.len()) < MAX_ENTRIES + 3);
        assert_eq!(failures.untold.len(), MAX_NAMED);
    }
}
