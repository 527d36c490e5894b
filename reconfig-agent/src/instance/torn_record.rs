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
use super::files::{self, blocking};
use super::position::segments;
use super::session::within;
use super::{Inner, Instance, StopMode, orphan, process};
use quorate_model::Lsn;
use std::cmp::Ordering;
use std::fs::OpenOptions;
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
            cut(&paths.data.join("pg_wal"), end)
        })
        .await
    }
}

impl Inner {
    async fn is_torn(&self, end: Lsn) -> Result<bool, InstanceError> {
        if let Some(found) = self.end_without_sql().await? {
            return Ok(found.is_torn);
        }
        // If nothing was received, this is the start of the segment that replay last requested.
        const RECEIVED: &str = "SELECT pg_last_wal_receive_lsn()";
        let received: Option<Lsn> = self.sessions.row(WHAT, RECEIVED, QUICK).await?.maybe(0)?;
        let pg_wal = self.paths.data.join("pg_wal");
        let log = blocking(WHAT, move || segments(&pg_wal)).await?;
        Ok(received.is_some_and(|received| log.number(received) > log.number(end)))
    }
}

/// Blocking. If interrupted, it leaves WAL that ends or is torn at the same position.
fn cut(pg_wal: &Path, end: Lsn) -> Result<(), InstanceError> {
    let log = segments(pg_wal)?;
    let entries = std::fs::read_dir(pg_wal).map_err(InstanceError::file("listing", pg_wal))?;
    for path in entries.flatten().map(|entry| entry.path()) {
        let Some(number) = path.file_name().and_then(|name| log.number_of_file(name.to_str()?)) else {
            continue;
        };
        // Covers all timelines, because replay may read any of them.
        match number.cmp(&log.number(end)) {
            Ordering::Less => {}
            Ordering::Equal => {
                blank(&path, log.offset(end)).map_err(InstanceError::file("writing", &path))?
            }
            Ordering::Greater => files::remove(&path)?,
        }
    }
    files::sync_directory(pg_wal)
}

/// Zeros from `offset` to the end of the file: no record begins there.
fn blank(path: &Path, offset: u64) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let length = file.metadata()?.len().saturating_sub(offset);
    file.write_all_at(&vec![0; length as usize], offset)?;
    file.sync_all()
}
