//! A segment of a new timeline that was begun and not filled.
//!
//! A standby that follows a new timeline receives the segment in which that begins from its first byte on, although it has
//! the same log on the older one. Stopped before it came to where the timelines part, PostgreSQL reads the file that was begun
//! at the next start, because the newest timeline goes first (`xlogrecovery.c`, `XLogFileReadAnyTLI`). Then its log ends
//! before what it has acknowledged; or it does not find its own checkpoint, and takes no connections until a primary sends
//! that log again, which none does to a standby that cannot be asked how far it is.
//!
//! What was begun holds nothing that the older file lacks: the log is received in order. So it is removed before a start.

use super::error::InstanceError;
use super::files;
use super::position::segments;
use super::wal::{self, PAGE_BYTES, Segments};
use quorate_model::{Lsn, Timeline};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

const ADDRESS_AT: u64 = 8;

/// Blocking. The instance does not run.
pub fn clear(pg_wal: &Path) -> Result<(), InstanceError> {
    let log = segments(pg_wal)?;
    let Some((newest, history)) = newest_history(pg_wal)? else { return Ok(()) };
    let children = history.iter().skip(1).map(|(timeline, _)| *timeline).chain([newest]);
    // The newest first: of those that are left, the next one is read.
    for (at, child) in children.enumerate().collect::<Vec<_>>().into_iter().rev() {
        let fork = history[at].1;
        let path = pg_wal.join(log.name(child, before(fork)));
        if path.exists() && is_unfilled(pg_wal, log, child, &history[..=at]) {
            tracing::info!(file = %path.display(), "a segment of a new timeline was begun and not filled: it is removed");
            files::remove_durably(&path)?;
        }
    }
    Ok(())
}

/// The last byte of the log before that position.
fn before(position: Lsn) -> Lsn {
    Lsn(position.0.saturating_sub(1))
}

/// Whether the segment in which a timeline begins goes less far there than on one of those before it: `history`, with where each
/// was left, the last one for this timeline.
fn is_unfilled(pg_wal: &Path, log: Segments, child: Timeline, history: &[(Timeline, Lsn)]) -> bool {
    let Some((_, fork)) = history.last() else { return false };
    let pages = |timeline, until: Lsn| pages(&pg_wal.join(log.name(timeline, until)), log, until);
    let held = pages(child, before(*fork));
    let same = history.iter().filter(|(_, left)| log.number(before(*left)) == log.number(before(*fork)));
    same.map(|(timeline, left)| pages(*timeline, before(*left))).any(|older| older > held)
}

/// How many pages of a segment are there, of those up to the one with `until`.
fn pages(path: &Path, log: Segments, until: Lsn) -> u64 {
    let Ok(file) = File::open(path) else { return 0 };
    let last = log.offset(until) / PAGE_BYTES;
    let begin = until.0 - log.offset(until);
    let is_there = |page: &u64| {
        let mut address = [0; 8];
        let read = file.read_exact_at(&mut address, page * PAGE_BYTES + ADDRESS_AT);
        // What a file had before it was used again has other addresses.
        read.is_ok() && u64::from_le_bytes(address) == begin + page * PAGE_BYTES
    };
    (0..=last).take_while(is_there).count() as u64
}

/// The newest timeline that the log knows of, and which there were before it.
#[allow(clippy::type_complexity)] // said in words above
fn newest_history(pg_wal: &Path) -> Result<Option<(Timeline, Vec<(Timeline, Lsn)>)>, InstanceError> {
    let entries = std::fs::read_dir(pg_wal).map_err(InstanceError::file("listing", pg_wal))?;
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let newest =
        names.filter(|name| name.ends_with(".history")).filter_map(|name| wal::timeline_of_file(&name)).max();
    let Some(newest) = newest else { return Ok(None) };
    let path = pg_wal.join(wal::history_name(newest));
    let text = std::fs::read_to_string(&path).map_err(InstanceError::file("reading", &path))?;
    Ok(wal::parse_history(&text).filter(|history| !history.is_empty()).map(|history| (newest, history)))
}
