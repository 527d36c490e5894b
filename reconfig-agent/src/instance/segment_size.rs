//! Finds the size of WAL segments from their files.

use super::error::InstanceError;
use super::wal::{self, Segments};
use std::path::Path;

/// The segment size of `pg_wal`. Blocking.
pub fn segments(pg_wal: &Path) -> Result<Segments, InstanceError> {
    segments_if_any(pg_wal)?.ok_or_else(|| InstanceError::Protocol {
        what: "reading the WAL",
        detail: "pg_wal holds no segment".to_owned(),
    })
}

/// The same, or `None` if it has no segment.
pub fn segments_if_any(pg_wal: &Path) -> Result<Option<Segments>, InstanceError> {
    let entries = super::no_links::read_dir(pg_wal).map_err(InstanceError::file("listing", pg_wal))?;
    Ok(entries
        .flatten()
        .filter(|entry| entry.file_name().to_str().is_some_and(wal::is_segment_name))
        .find_map(|entry| Segments::of(entry.metadata().ok()?.len())))
}
