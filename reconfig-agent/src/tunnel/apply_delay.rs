//! Delays standby reports in which only the apply position is new.
//!
//! A standby reports as soon as it has applied all its WAL (`WalRcvForceReply` in
//! `WaitForWALToBecomeAvailable`, `xlogrecovery.c`), so every commit causes a third report after those of
//! write and flush. With one client it arrives during the next transaction, costs both daemons a wake-up and
//! a TLS record, and wakes the walsender. The next flush report carries the same position, so an apply report
//! waits up to [`WAIT`] to be superseded.
//!
//! After a standby has flushed all WAL sent to it, its next message is an apply report. Its socket is
//! therefore not read until more WAL is sent or [`WAIT`] has passed, which saves another wake-up.
//!
//! Only `synchronous_commit = remote_apply` waits for apply reports, and then every delay expires. After
//! [`MAX_EXPIRED`] such delays, only one report in [`RETRY`] is delayed.

use super::parser::KEEPALIVE_REQUEST;
use std::time::Duration;
use tokio::time::Instant;

/// A complete standby status update.
pub type Report = [u8; KEEPALIVE_REQUEST.len()];

/// The longest delay.
const WAIT: Duration = Duration::from_millis(5);

/// Consecutive expired delays after which delaying is suspended.
const IN_VAIN: u32 = 4;

/// While delaying is suspended, one in this many reports is still delayed.
const RETRY: u32 = 64;

/// The delayed report of one stream.
#[derive(Debug, Default)]
pub struct Applied {
    waits: Option<(Report, Instant)>,
    /// The standby's socket is not read before this time.
    quiet: Option<Instant>,
    /// A read pause expired, so the next report has already been delayed.
    waited: bool,
    /// Consecutive delays that expired.
    in_vain: u32,
    /// Delays skipped since the last one.
    passed: u32,
}

impl Applied {
    /// Delays an apply report. Returns false if it must be forwarded now.
    pub fn put_aside(&mut self, bytes: &[u8], now: Instant) -> bool {
        let Ok(report) = Report::try_from(bytes) else { return false };
        if let Some((waiting, _)) = &mut self.waits {
            *waiting = report;
            return true;
        }
        if std::mem::take(&mut self.waited) || !self.is_worth_it() {
            return false;
        }
        self.waits = Some((report, now + WAIT));
        true
    }

    fn is_worth_it(&mut self) -> bool {
        if self.in_vain >= IN_VAIN {
            self.passed += 1;
            if self.passed < RETRY {
                return false;
            }
        }
        self.passed = 0;
        true
    }

    /// Called when a report confirms the flush of all WAL sent. Returns true if reads from the standby pause.
    pub fn all_flushed(&mut self, now: Instant) -> bool {
        self.waited = false;
        if self.is_worth_it() {
            self.quiet = Some(now + WAIT);
        }
        self.is_quiet()
    }

    pub fn is_quiet(&self) -> bool {
        self.quiet.is_some()
    }

    /// Resumes reads, because data was sent to the standby.
    pub fn spoken_to(&mut self) {
        if self.quiet.take().is_some() {
            self.in_vain = 0;
        }
    }

    /// Drops the delayed report, because a later one is forwarded.
    pub fn superseded(&mut self) {
        if self.waits.take().is_some() {
            self.in_vain = 0;
        }
    }

    /// When the read pause or the report's delay ends.
    pub fn due(&self) -> Option<Instant> {
        self.quiet.or(self.waits.as_ref().map(|(_, due)| *due))
    }

    /// Resumes reads, because the pause expired.
    pub fn listens(&mut self) {
        if self.quiet.take().is_some() {
            self.in_vain = self.in_vain.saturating_add(1);
            self.waited = true;
        }
    }

    /// Returns the report whose delay expired.
    pub fn take(&mut self) -> Option<Report> {
        let (report, _) = self.waits.take()?;
        self.in_vain = self.in_vain.saturating_add(1);
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(apply: u8) -> Report {
        let mut report = KEEPALIVE_REQUEST;
        report[29] = apply;
        report
    }

    #[test]
    fn the_latest_waits_until_it_is_due_or_superseded() {
        let (mut applied, now) = (Applied::default(), Instant::now());
        assert!(!applied.put_aside(&[0; 7], now), "no report");
        assert!(applied.put_aside(&report(1), now));
        assert!(applied.put_aside(&report(2), now + WAIT / 2));
        assert_eq!(applied.due(), Some(now + WAIT), "no longer than the first");
        assert_eq!(applied.take(), Some(report(2)));
        assert_eq!((applied.due(), applied.take()), (None, None));
        assert!(applied.put_aside(&report(3), now));
        applied.superseded();
        assert_eq!(applied.take(), None);
    }

    #[test]
    fn expired_delays_suspend_delaying() {
        let (mut applied, now) = (Applied::default(), Instant::now());
        let mut waited = 0;
        for n in 0..IN_VAIN + 4 * RETRY {
            if applied.put_aside(&report(n as u8), now) {
                waited += 1;
                assert!(applied.take().is_some());
            }
        }
        assert_eq!(waited, IN_VAIN + 4);
        while !applied.put_aside(&report(0), now) {}
        applied.superseded();
        assert!(applied.put_aside(&report(0), now));
    }
    #[test]
    fn reads_pause_after_a_full_flush_until_more_is_sent() {
        let (mut applied, now) = (Applied::default(), Instant::now());
        assert!(applied.all_flushed(now) && applied.is_quiet());
        assert_eq!(applied.due(), Some(now + WAIT));
        applied.spoken_to();
        assert!(!applied.is_quiet() && applied.due().is_none());
        assert!(applied.put_aside(&report(1), now), "what it said meanwhile waits as any other");
        applied.superseded();
        // After an expired pause, the report is not delayed again.
        for n in 1..=IN_VAIN {
            assert!(applied.all_flushed(now), "{n}");
            applied.listens();
            assert!(!applied.is_quiet() && !applied.put_aside(&report(2), now));
        }
        assert!(!applied.all_flushed(now) && !applied.is_quiet(), "it is in vain");
        while !applied.all_flushed(now) {}
        applied.spoken_to();
        assert!(applied.all_flushed(now), "until it is worth it again");
    }
}
