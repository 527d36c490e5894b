//! Limits the login rate of each logical server.
//!
//! A login costs a call to the primary, some HMACs and a new backend process. A client that reconnects in a
//! loop must not starve the others. The algorithm is GCRA (ITU-T I.371), which stores
//! one theoretical arrival time per active server.

use parking_lot::Mutex;
use quorate_model::ServerId;
use std::collections::BTreeMap;
use std::time::Duration;

/// An idle server may use this much time's allowance at once.
const BURST: Duration = Duration::from_secs(1);

/// Number of entries at which idle servers are evicted.
const MAX_REMEMBERED: usize = 1024;

#[derive(Debug)]
pub struct LoginRateLimiter {
    per_second: u32,
    due: Mutex<BTreeMap<ServerId, Duration>>,
}

/// A login that came too soon. Safe to show to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("logins come too fast: the limit of {limit} a second of this logical server on this node is reached")]
pub struct LoginRateExceeded {
    /// Logins per second.
    pub limit: u32,
    /// Time until the next login is admitted.
    pub wait: Duration,
}

impl LoginRateExceeded {
    /// `configuration_limit_exceeded`.
    pub const fn sqlstate(&self) -> &'static str {
        "53400"
    }
}

impl LoginRateLimiter {
    /// `per_second` (at least 1) is both the rate and the burst size of each logical server.
    pub fn new(per_second: u32) -> LoginRateLimiter {
        LoginRateLimiter { per_second: per_second.max(1), due: Mutex::default() }
    }

    /// Counts a login at `now`, measured from any fixed instant. Refused logins are not counted.
    pub fn admit(&self, server: ServerId, now: Duration) -> Result<(), LoginRateExceeded> {
        let mut due = self.due.lock();
        if due.len() >= MAX_REMEMBERED {
            due.retain(|_, at| *at > now);
        }
        let at = due.get(&server).copied().unwrap_or(now).max(now);
        let interval = Duration::from_secs(1) / self.per_second;
        let early = (at + interval - now).saturating_sub(BURST);
        if !early.is_zero() {
            return Err(LoginRateExceeded { limit: self.per_second, wait: early });
        }
        due.insert(server, at + interval);
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const A: ServerId = ServerId(1);
    const B: ServerId = ServerId(2);
    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_rate_holds_after_a_burst() {
        let logins = LoginRateLimiter::new(10);
        let now = 5_000 * MS;
        for _ in 0..10 {
            logins.admit(A, now).unwrap();
        }
        let refused = logins.admit(A, now).unwrap_err();
        assert_eq!((refused.limit, refused.wait, refused.sqlstate()), (10, 100 * MS, "53400"));
        assert_eq!(logins.admit(A, now + 99 * MS).unwrap_err().wait, MS, "what was refused costs nothing");
        logins.admit(A, now + 100 * MS).unwrap();
        assert!(logins.admit(A, now + 100 * MS).is_err());
        logins.admit(B, now).unwrap();
        let admitted = (0..10_000).filter(|ms| logins.admit(A, now + (200 + ms) * MS).is_ok()).count();
        assert_eq!(admitted, 100);
    }

    #[test]
    fn idle_servers_are_evicted() {
        let logins = LoginRateLimiter::new(1_000);
        for server in 0..10_000 {
            logins.admit(ServerId(server), u32::try_from(server).unwrap() * MS).unwrap();
        }
        assert!(logins.due.lock().len() <= MAX_REMEMBERED);
    }
}
