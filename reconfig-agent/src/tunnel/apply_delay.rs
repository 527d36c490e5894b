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
pub type StatusUpdate = [u8; KEEPALIVE_REQUEST.len()];

/// The longest delay.
const WAIT: Duration = Duration::from_millis(5);

/// Consecutive expired delays after which delaying is suspended.
const MAX_EXPIRED: u32 = 4;

/// While delaying is suspended, one in this many reports is still delayed.
const RETRY: u32 = 64;

/// The delayed report of one stream.
#[derive(Debug, Default)]
pub struct ApplyReportDelay {
    delayed: Option<(StatusUpdate, Instant)>,
    /// The standby's socket is not read before this time.
    paused_until: Option<Instant>,
    /// A read pause expired, so the next report has already been delayed.
    waited: bool,
    /// Consecutive delays that expired.
    expired: u32,
    /// Delays skipped since the last one.
    passed: u32,
}

impl ApplyReportDelay {
    /// Delays an apply report. Returns false if it must be forwarded now.
    pub fn delay(&mut self, bytes: &[u8], now: Instant) -> bool {
        let Ok(report) = StatusUpdate::try_from(bytes) else { return false };
        if let Some((waiting, _)) = &mut self.delayed {
            *waiting = report;
            return true;
        }
        if std::mem::take(&mut self.waited) || !self.should_delay() {
            return false;
        }
        self.delayed = Some((report, now + WAIT));
        true
    }

    fn should_delay(&mut self) -> bool {
        if self.expired >= MAX_EXPIRED {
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
        if self.should_delay() {
            self.paused_until = Some(now + WAIT);
        }
        self.reads_paused()
    }

    pub fn reads_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Resumes reads, because data was sent to the standby.
    pub fn sent_to_standby(&mut self) {
        if self.paused_until.take().is_some() {
            self.expired = 0;
        }
    }

    /// Drops the delayed report, because a later one is forwarded.
    pub fn superseded(&mut self) {
        if self.delayed.take().is_some() {
            self.expired = 0;
        }
    }

    /// When the read pause or the report's delay ends.
    pub fn due(&self) -> Option<Instant> {
        self.paused_until.or(self.delayed.as_ref().map(|(_, due)| *due))
    }

    /// Resumes reads, because the pause expired.
    pub fn pause_expired(&mut self) {
        if self.paused_until.take().is_some() {
            self.expired = self.expired.saturating_add(1);
            self.waited = true;
        }
    }

    /// Returns the report whose delay expired.
    pub fn take(&mut self) -> Option<StatusUpdate> {
        let (report, _) = self.delayed.take()?;
        self.expired = self.expired.saturating_add(1);
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(apply: u8) -> StatusUpdate {
        let mut report = KEEPALIVE_REQUEST;
        report[29] = apply;
        report
    }

    #[test]
    fn the_latest_waits_until_it_is_due_or_superseded() {
        let (mut applied, now) = (ApplyReportDelay::default(), Instant::now());
        assert!(!applied.delay(&[0; 7], now), "no report");
        assert!(applied.delay(&report(1), now));
        assert!(applied.delay(&report(2), now + WAIT / 2));
        assert_eq!(applied.due(), Some(now + WAIT), "no longer than the first");
        assert_eq!(applied.take(), Some(report(2)));
        assert_eq!((applied.due(), applied.take()), (None, None));
        assert!(applied.delay(&report(3), now));
        applied.superseded();
        assert_eq!(applied.take(), None);
    }

    #[test]
    fn expired_delays_suspend_delaying() {
        let (mut applied, now) = (ApplyReportDelay::default(), Instant::now());
        let mut waited = 0;
        for n in 0..MAX_EXPIRED + 4 * RETRY {
            if applied.delay(&report(n as u8), now) {
                waited += 1;
                assert!(applied.take().is_some());
            }
        }
        assert_eq!(waited, MAX_EXPIRED + 4);
        while !applied.delay(&report(0), now) {}
        applied.superseded();
        assert!(applied.delay(&report(0), now));
    }
    #[test]
    fn reads_pause_after_a_full_flush_until_more_is_sent() {
        let (mut applied, now) = (ApplyReportDelay::default(), Instant::now());
        assert!(applied.all_flushed(now) && applied.reads_paused());
        assert_eq!(applied.due(), Some(now + WAIT));
        applied.sent_to_standby();
        assert!(!applied.reads_paused() && applied.due().is_none());
        assert!(applied.delay(&report(1), now), "what it said meanwhile waits as any other");
        applied.superseded();
        // After an expired pause, the report is not delayed again.
        for n in 1..=MAX_EXPIRED {
            assert!(applied.all_flushed(now), "{n}");
            applied.pause_expired();
            assert!(!applied.reads_paused() && !applied.delay(&report(2), now));
        }
        assert!(!applied.all_flushed(now) && !applied.reads_paused(), "it is in vain");
        while !applied.all_flushed(now) {}
        applied.sent_to_standby();
        assert!(applied.all_flushed(now), "until it is worth it again");
    }
}
