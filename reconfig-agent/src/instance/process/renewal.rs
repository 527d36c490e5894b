//! When the probe logs in anew. An open session answers even while the postmaster is stuck or refuses new ones, but a
//! new backend costs as much as a hundred probes, and a machine has hundreds of instances. So it is started only if
//! something points at trouble, and otherwise rarely.

use std::time::Duration;

/// Looks after which an instance without any sign of trouble gets a new session too.
const QUIET_LOOKS: u32 = 8;
/// No client waits for a standby's sessions.
const QUIET_STANDBY_LOOKS: u32 = 32;
/// A slow login postpones the next one at this rate, by [`QUIET_LOOKS`] at most. Slow logins mean an overload, in which
/// every postmaster waits for a processor. A client that waits still causes a login at once.
const LOOKS_PER_SECOND_OF_LOGIN: u32 = 10;

/// What can be seen of a postmaster without asking it.
#[derive(Clone, Copy)]
pub struct OutwardSigns {
    /// It waits for events, and not for a disk or a processor.
    pub sleeps: bool,
    /// PostgreSQL logs every session that it refuses.
    pub log_bytes: Option<u64>,
}

pub struct SessionRenewal {
    log_bytes: Option<u64>,
    quiet_looks: u32,
    skipped_looks: u32,
}

impl SessionRenewal {
    /// `seed` spreads the instances that were started together.
    pub fn new(seed: u32) -> SessionRenewal {
        SessionRenewal { log_bytes: None, quiet_looks: seed % QUIET_STANDBY_LOOKS, skipped_looks: 0 }
    }

    pub fn note_login(&mut self, took: Duration) {
        self.skipped_looks = ((took * LOOKS_PER_SECOND_OF_LOGIN).as_secs() as u32).min(QUIET_LOOKS);
    }

    pub fn is_due(&mut self, signs: OutwardSigns, is_standby: bool) -> bool {
        if self.skipped_looks > 0 {
            self.skipped_looks -= 1;
            return false;
        }
        let logged = signs.log_bytes.is_none() || signs.log_bytes != self.log_bytes;
        self.log_bytes = signs.log_bytes;
        self.quiet_looks = (self.quiet_looks + 1) % QUIET_STANDBY_LOOKS;
        let is_turn =
            self.quiet_looks.is_multiple_of(if is_standby { QUIET_STANDBY_LOOKS } else { QUIET_LOOKS });
        logged || !signs.sleeps || is_turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_instance_is_asked_rarely_and_one_that_logs_or_is_stuck_at_once() {
        let quiet = OutwardSigns { sleeps: true, log_bytes: Some(7) };
        let mut renewal = SessionRenewal::new(0);
        assert!(renewal.is_due(quiet, false), "nothing is known of its log yet");
        assert!(!renewal.is_due(quiet, false));
        assert!(renewal.is_due(OutwardSigns { sleeps: false, ..quiet }, true));
        assert!(renewal.is_due(OutwardSigns { log_bytes: Some(8), ..quiet }, true));
        assert!(renewal.is_due(quiet, false));
        assert_eq!((0..3 * QUIET_LOOKS).filter(|_| renewal.is_due(quiet, false)).count(), 3);
        assert_eq!((0..QUIET_STANDBY_LOOKS).filter(|_| renewal.is_due(quiet, true)).count(), 1);
    }

    #[test]
    fn a_slow_login_postpones_the_next() {
        let stuck = OutwardSigns { sleeps: false, log_bytes: Some(7) };
        let mut renewal = SessionRenewal::new(0);
        for (took_ms, skipped) in [(20, 0), (300, 3), (9_000, QUIET_LOOKS)] {
            renewal.note_login(Duration::from_millis(took_ms));
            assert_eq!((0..).find(|_| renewal.is_due(stuck, false)), Some(skipped));
        }
    }
}
