//! Removes a partly received first segment of a new timeline.
//!
//! A standby receives that segment from its first byte, although it has the same WAL on the old timeline. If
//! it stops before the fork point, the next start prefers the new, shorter file (`XLogFileReadAnyTLI`). Its
//! WAL then ends before what it acknowledged, or it cannot find its checkpoint and never reports the position
//! that attaching requires.
//!
//! WAL arrives in order, so the shorter file holds nothing that the older one lacks.

use super::error::InstanceError;
use super::no_links;
use super::segment_size::segments_if_any;
use super::wal::{self, PAGE_BYTES, Segments};
use quorate_model::{Lsn, Timeline};
use std::os::unix::fs::FileExt;
use std::path::Path;

const ADDRESS_AT: u64 = 8;

/// Blocking. The instance does not run.
pub fn clear(pg_wal: &Path) -> Result<(), InstanceError> {
    let Some(log) = segments_if_any(pg_wal)? else { return Ok(()) };
    let Some((newest, history)) = newest_history(pg_wal)? else { return Ok(()) };
    let children = history.iter().skip(1).map(|(timeline, _)| *timeline).chain([newest]);
    // Newest first, because replay falls back to the next remaining file.
    for (at, child) in children.enumerate().collect::<Vec<_>>().into_iter().rev() {
        let fork = history[at].1;
        let path = pg_wal.join(log.name(child, before(fork)));
        if no_links::open(&path).is_ok() && is_unfilled(pg_wal, log, child, &history[..=at]) {
            tracing::info!(file = %path.display(), "a segment of a new timeline was begun and not filled: it is removed");
            no_links::remove_durably(&path).map_err(InstanceError::file("removing", &path))?;
        }
    }
    Ok(())
}

/// The last byte of the WAL before that position.
fn before(position: Lsn) -> Lsn {
    Lsn(position.0.saturating_sub(1))
}

/// Whether the first segment of `child` is shorter than the same segment on an ancestor. `history` lists the
/// ancestors with their fork points.
fn is_unfilled(pg_wal: &Path, log: Segments, child: Timeline, history: &[(Timeline, Lsn)]) -> bool {
    let Some((_, fork)) = history.last() else { return false };
    let pages = |timeline, until: Lsn| pages(&pg_wal.join(log.name(timeline, until)), log, until);
    let held = pages(child, before(*fork));
    let same = history.iter().filter(|(_, left)| log.number(before(*left)) == log.number(before(*fork)));
    same.map(|(timeline, left)| pages(*timeline, before(*left))).any(|older| older > held)
}

/// The number of valid pages in a segment, up to the one that holds `until`.
fn pages(path: &Path, log: Segments, until: Lsn) -> u64 {
    let Ok(file) = no_links::open(path) else { return 0 };
    let last = log.offset(until) / PAGE_BYTES;
    let begin = until.0 - log.offset(until);
    let is_there = |page: &u64| {
        let mut address = [0; 8];
        let read = file.read_exact_at(&mut address, page * PAGE_BYTES + ADDRESS_AT);
        // Stale pages of a recycled segment have other addresses.
        read.is_ok() && u64::from_le_bytes(address) == begin + page * PAGE_BYTES
    };
    (0..=last).take_while(is_there).count() as u64
}

/// The newest timeline in `pg_wal`, with its ancestors.
#[allow(clippy::type_complexity)] // explained in the doc comment
fn newest_history(pg_wal: &Path) -> Result<Option<(Timeline, Vec<(Timeline, Lsn)>)>, InstanceError> {
    let entries = no_links::read_dir(pg_wal).map_err(InstanceError::file("listing", pg_wal))?;
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let newest =
        names.filter(|name| name.ends_with(".history")).filter_map(|name| wal::timeline_of_file(&name)).max();
    let Some(newest) = newest else { return Ok(None) };
    let path = pg_wal.join(wal::history_name(newest));
    let text = no_links::read_text(&path).map_err(InstanceError::file("reading", &path))?;
    Ok(wal::parse_history(&text).filter(|history| !history.is_empty()).map(|history| (newest, history)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A copy in another region begins like that, because its seed has no WAL.
    #[test]
    fn a_directory_without_segments_is_no_error() {
        let pg_wal = tempfile::tempdir().unwrap();
        clear(pg_wal.path()).unwrap();
        std::fs::write(pg_wal.path().join("00000002.history"), "1\t0/500000\tno reason\n").unwrap();
        clear(pg_wal.path()).unwrap();
    }
}
