//! Detects a primary whose WAL flushes stall.
//!
//! On a hung disk queries still succeed while commits wait forever. The symptom is unflushed WAL with a
//! constant flush LSN. An open transaction looks the same, so it is a wait only while some process waits for WAL.
//! The instance counts as hung only if a small commit of the daemon times out as well. An idle database is
//! never written to.

use super::error::InstanceError;
use super::patience::Asked;
use super::session::{SqlPurpose, SqlRow, SqlSession};
use quorate_model::Lsn;
use std::path::Path;
use std::time::{Duration, Instant};

/// Works on any instance. A primary returns two LSNs, read without any lock that a writer could hold. The backend's pid
/// and its snapshot follow.
pub const PROBE: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_insert_lsn() END, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END, pg_backend_pid(), pg_current_snapshot()";

/// From the row of [`PROBE`].
pub fn backend_of(row: &SqlRow) -> Option<u32> {
    row.get(2).ok()
}

pub fn snapshot_of(row: &SqlRow) -> &str {
    row.text(3).unwrap_or_default()
}

/// A flush position that stands still for so long, with something to flush, is suspect.
const SUSPECT_AFTER: Duration = Duration::from_millis(800);
/// The deadline of the probe commit.
const WRITE_DEADLINE: Duration = Duration::from_millis(2_000);
/// The same behind another process, which has waited for the rest of both limits already.
const LATE_WRITE_DEADLINE: Duration = Duration::from_millis(300);
/// A wait counts from the previous sample, but from at most this long ago, because an idle instance is sampled rarely.
const LONGEST_BACKDATING: Duration = Duration::from_secs(1);
const WAITERS: &str = "SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL) \
    WHERE wait_event_type IN ('IO', 'LWLock') AND wait_event ~* '^wal(write|sync|init|insert|buf)')";
const WAITERS_DEADLINE: Duration = Duration::from_millis(250);

/// How far a primary's WAL is: `flushed <= inserted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogProgress {
    inserted: Lsn,
    pub flushed: Lsn,
}

impl LogProgress {
    pub fn read(row: &SqlRow) -> Option<LogProgress> {
        Some(LogProgress { inserted: row.lsn(0).ok()?, flushed: row.lsn(1).ok()? })
    }
}

#[derive(Debug, Default)]
pub struct Stall {
    /// Where the flush position stands still, and since when.
    still: Option<(Lsn, Instant)>,
    /// The flush LSN at which a probe commit timed out.
    stalled_at: Option<Lsn>,
    sampled_at: Option<Instant>,
    waiting_since: Option<Instant>,
    needs_commit: bool,
}

impl Stall {
    /// Whether the last result was a stall.
    pub fn is_known(&self) -> bool {
        self.stalled_at.is_some()
    }

    /// Takes a sample. Returns since when a process has waited for the flush position to advance.
    pub async fn observe(&mut self, progress: LogProgress, session: &SqlSession) -> Option<Instant> {
        let now = Instant::now();
        let previous = self.sampled_at.replace(now).map(|at| now - (now - at).min(LONGEST_BACKDATING));
        self.needs_commit = self.is_suspect(progress, now);
        let stands = self.still.is_some_and(|(_, since)| since < now);
        let waits = stands && has_waiters(session).await.unwrap_or(self.waiting_since.is_some());
        self.waiting_since = self.waiting_since.or(previous).filter(|_| waits);
        self.waiting_since
    }

    /// Whether WAL reaches the disk. Tries a commit if the last sample, `progress`, looked suspect.
    pub async fn writes(&mut self, progress: LogProgress, postmaster: u32, sockets: &Path) -> bool {
        // No samples are taken during the commit, so it comes late if another process tries the disk already.
        let is_early = self
            .waiting_since
            .is_some_and(|since| since.elapsed() + LATE_WRITE_DEADLINE < SUSPECT_AFTER + WRITE_DEADLINE);
        if !self.needs_commit || is_early {
            return self.stalled_at.is_none();
        }
        let deadline = if self.waiting_since.is_some() { LATE_WRITE_DEADLINE } else { WRITE_DEADLINE };
        let asked = Asked::for_write(postmaster);
        match asked.answer(deadline, write(sockets, &asked)).await {
            // An error is not a stall; other checks detect it.
            Some(_) => self.still = None,
            None => self.stalled_at = Some(progress.flushed),
        }
        self.stalled_at.is_none()
    }

    /// Whether a probe commit is needed.
    fn is_suspect(&mut self, progress: LogProgress, now: Instant) -> bool {
        if let Some(at) = self.stalled_at {
            if progress.flushed <= at {
                return false;
            }
            self.stalled_at = None;
        }
        if progress.inserted <= progress.flushed {
            self.still = None;
            return false;
        }
        match self.still {
            Some((at, since)) if at == progress.flushed => now.duration_since(since) >= SUSPECT_AFTER,
            _ => {
                self.still = Some((progress.flushed, now));
                false
            }
        }
    }
}

async fn has_waiters(session: &SqlSession) -> Option<bool> {
    let row = tokio::time::timeout(WAITERS_DEADLINE, session.row("looking for WAL waits", WAITERS)).await;
    row.ok()?.ok()?.is_true(0).ok()
}

/// A commit that waits only for the local disk. If it is cancelled, the backend exits when it can.
async fn write(sockets: &Path, asked: &Asked) -> Result<(), InstanceError> {
    const WHAT: &str = "the write probe";
    asked.begin_login();
    let session = SqlSession::open(sockets, SqlPurpose::Local).await?;
    asked.set_backend(session.row(WHAT, "SELECT pg_backend_pid()").await?.maybe(0)?);
    session.rows(WHAT, "SELECT pg_logical_emit_message(true, 'quorate', 'probe')").await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_position_is_suspect_when_it_stands_still_before_something() {
        let begin = Instant::now();
        let at = |ms: u64| begin + Duration::from_millis(ms);
        let log = |inserted, flushed| LogProgress { inserted: Lsn(inserted), flushed: Lsn(flushed) };
        let mut stall = Stall::default();
        assert!(!stall.is_suspect(log(10, 10), at(0)));
        assert!(!stall.is_suspect(log(10, 10), at(5_000)), "idle");
        assert!(!stall.is_suspect(log(20, 10), at(5_000)));
        assert!(!stall.is_suspect(log(30, 20), at(5_900)), "it moves");
        assert!(!stall.is_suspect(log(30, 20), at(6_600)));
        assert!(stall.is_suspect(log(30, 20), at(6_700)));
        stall.stalled_at = Some(Lsn(20));
        assert!(!stall.is_suspect(log(40, 20), at(9_000)), "no second commit behind the first");
        assert!(stall.is_known());
        assert!(!stall.is_suspect(log(40, 40), at(9_100)));
        assert!(!stall.is_known(), "it moves again");
    }
}
