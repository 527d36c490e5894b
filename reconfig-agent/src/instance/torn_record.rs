//! Removes a torn record: one that continues in a WAL segment that the standby lacks.
//!
//! Replay requests streaming from the segment of the next page that it needs (`WaitForWALToBecomeAvailable`,
//! `RequestXLogStreaming`). If the new timeline forks before the torn record, that segment is too late:
//!
//! * A primary that has not reached it refuses the stream ("requested starting point … is ahead of the WAL
//!   flush position"). It never gets there, because its commits wait for this standby.
//! * Otherwise the standby flushes, and may acknowledge, WAL after a gap. It then panics because its record
//!   does not continue.
//!
//! The record is therefore removed before the standby follows another timeline, so that streaming starts in
//! the segment of the last complete record.

use super::error::InstanceError;
use super::files::blocking;
use super::segment_size::segments;
use super::session::within;
use super::{Inner, Instance, StopMode, no_links, orphan, process};
use quorate_model::Lsn;
use std::cmp::Ordering;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

const WHAT: &str = "taking a torn record off";
const QUICK: Duration = Duration::from_secs(5);
const STOP_DEADLINE: Duration = Duration::from_secs(10);

impl Instance {
    /// Whether this standby's WAL extends into a later segment than its position `end`. The tunnel must be
    /// cut.
    pub async fn is_torn(&self, end: Lsn) -> Result<bool, InstanceError> {
        within(WHAT, QUICK, self.inner.is_torn(end)).await
    }

    /// Stops the instance and removes all WAL after its position `end`. The caller restarts it.
    pub async fn remove_torn_record(&self, end: Lsn) -> Result<(), InstanceError> {
        let _only_one = self.inner.lifecycle.lock().await;
        process::stop(&self.inner, StopMode::Immediate, STOP_DEADLINE).await?;
        let paths = self.inner.paths.clone();
        blocking(WHAT, move || {
            orphan::clear(&paths)?;
            cut(&paths.wal(), end)
        })
        .await
    }
}

impl Inner {
    async fn is_torn(self: &std::sync::Arc<Self>, end: Lsn) -> Result<bool, InstanceError> {
        if let Some(found) = self.end_without_sql().await? {
            return Ok(found.is_torn);
        }
        // If nothing was received, this is the start of the segment that replay last requested.
        const RECEIVED: &str = "SELECT pg_last_wal_receive_lsn()";
        let Some(received) = self.sessions.row(WHAT, RECEIVED, QUICK).await?.maybe(0)? else {
            return Ok(self.scan_from_replay().await?.0.is_torn);
        };
        let pg_wal = self.paths.wal();
        let log = blocking(WHAT, move || segments(&pg_wal)).await?;
        Ok(log.number(self.backlog.at_least(received)) > log.number(end))
    }
}

/// Removes all WAL after `end`. If interrupted, it leaves WAL that ends or is torn at the same position. Blocking.
pub(super) fn cut(pg_wal: &Path, end: Lsn) -> Result<(), InstanceError> {
    let log = segments(pg_wal)?;
    let entries = no_links::read_dir(pg_wal).map_err(InstanceError::file("listing", pg_wal))?;
    for path in entries.flatten().map(|entry| pg_wal.join(entry.file_name())) {
        let Some(number) = path.file_name().and_then(|name| log.number_of_file(name.to_str()?)) else {
            continue;
        };
        // Covers all timelines, because replay may read any of them.
        match number.cmp(&log.number(end)) {
            Ordering::Less => {}
            Ordering::Equal => {
                blank(&path, log.offset(end)).map_err(InstanceError::file("writing", &path))?
            }
            Ordering::Greater => {
                no_links::remove_durably(&path).map_err(InstanceError::file("removing", &path))?
            }
        }
    }
    Ok(())
}

/// Zeros from `offset` to the end of the file: no record begins there.
fn blank(path: &Path, offset: u64) -> io::Result<()> {
    let file = no_links::open_to_write(path)?;
    let length = file.metadata()?.len().saturating_sub(offset);
    // The instance decides the file's length, so it must not decide the daemon's memory.
    let zeros = vec![0; 1 << 20];
    for done in (0..length).step_by(zeros.len()) {
        file.write_all_at(&zeros[..zeros.len().min((length - done) as usize)], offset + done)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_link_in_the_place_of_a_segment_is_not_followed() {
        let home = tempfile::tempdir().unwrap();
        let (pg_wal, target) = (home.path().join("pg_wal"), home.path().join("key"));
        std::fs::create_dir(&pg_wal).unwrap();
        std::fs::write(&target, "secret").unwrap();
        std::fs::File::create(pg_wal.join("000000010000000000000000")).unwrap().set_len(1 << 20).unwrap();
        std::os::unix::fs::symlink(&target, pg_wal.join("000000010000000000000001")).unwrap();
        if std::os::unix::fs::chown(&pg_wal, Some(65_533), None).is_err() {
            return eprintln!("left out: only root can make another user's directory");
        }
        assert!(cut(&pg_wal, Lsn(1 << 20)).unwrap_err().to_string().contains("writing"));
        assert_eq!(std::fs::read_to_string(target).unwrap(), "secret");
    }
}
