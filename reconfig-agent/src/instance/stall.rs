//! Detects a primary whose WAL flushes stall.
//!
//! On a hung disk queries still succeed while commits wait forever. The symptom is unflushed WAL with a
//! constant flush LSN. An open transaction looks the same, so the daemon then tries a small commit, and the
//! instance counts as hung only if that times out. An idle database is never written to.

use super::error::InstanceError;
use super::patience::Asked;
use super::session::{SqlPurpose, SqlRow, SqlSession};
use quorate_model::Lsn;
use std::path::Path;
use std::time::{Duration, Instant};

/// Works on any instance. A primary returns two LSNs, read without any lock that a writer could hold. The backend's pid
/// comes last.
pub const PROBE: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_insert_lsn() END, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END, pg_backend_pid()";

/// From the row of [`PROBE`].
pub fn backend_of(row: &SqlRow) -> Option<u32> {
    row.get(2).ok()
}

/// A flush position that stands still for so long, with something to flush, is suspect.
const SUSPECT_AFTER: Duration = Duration::from_millis(800);
/// The deadline of the probe commit.
const WRITE_DEADLINE: Duration = Duration::from_millis(2_000);

/// How far a primary's WAL is: `flushed <= inserted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogProgress {
    inserted: Lsn,
    flushed: Lsn,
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
}

impl Stall {
    /// Whether the last result was a stall.
    pub fn is_known(&self) -> bool {
        self.stalled_at.is_some()
    }

    /// Whether WAL reaches the disk. Tries a commit if `progress` looks suspect.
    pub async fn writes(&mut self, progress: LogProgress, postmaster: u32, sockets: &Path) -> bool {
        if !self.is_suspect(progress, Instant::now()) {
            return self.stalled_at.is_none();
        }
        let asked = Asked::for_write(postmaster);
        match asked.answer(WRITE_DEADLINE, write(sockets, &asked)).await {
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
