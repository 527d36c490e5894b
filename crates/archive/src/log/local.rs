//! Reads a standby's `pg_wal` by position. The instance can write there, so no link is followed. All of it blocks.

use crate::error::{ArchiveError, ArchiveResult};
use crate::names::{SegmentId, segment_bytes, segment_end, segment_start};
use crate::timelines::Timelines;
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::no_links;
use quorate_pg_files::wal::{self, Segments};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

pub struct LocalLog {
    directory: PathBuf,
    pub segments: Segments,
    pub timelines: Timelines,
}

impl LocalLog {
    /// The log that leads to `timeline`.
    pub fn open(directory: PathBuf, segments: Segments, timeline: Timeline) -> ArchiveResult<LocalLog> {
        let path = directory.join(wal::history_name(timeline));
        let timelines = match timeline {
            Timeline(1) => Timelines::FIRST,
            _ => Timelines::parse(timeline, &no_links::read(&path).map_err(ArchiveError::file(&path))?)
                .ok_or_else(|| ArchiveError::Source(format!("{} is not a history file", path.display())))?,
        };
        Ok(LocalLog { directory, segments, timelines })
    }

    /// The files of one segment, oldest timeline first, each with where its log ends.
    pub fn files_at(&self, start: Lsn) -> impl Iterator<Item = (SegmentId, Lsn)> + '_ {
        let end = segment_end(self.segments, start);
        let within =
            self.timelines.ranges().filter(move |(_, range)| range.start.max(start) < range.end.min(end));
        within.map(move |(timeline, range)| (SegmentId { start, timeline }, range.end.min(end)))
    }

    fn path(&self, file: SegmentId) -> PathBuf {
        self.directory.join(self.segments.name(file.timeline, file.start))
    }

    /// The start of the oldest segment from which the log is here without a gap up to `end`.
    pub fn oldest(&self, end: Lsn) -> Lsn {
        let is_here = |start| {
            self.files_at(start).last().is_some_and(|(file, _)| no_links::open(&self.path(file)).is_ok())
        };
        let mut oldest = segment_start(self.segments, end);
        while let Some(before) =
            oldest.0.checked_sub(segment_bytes(self.segments)).map(Lsn).filter(|at| is_here(*at))
        {
            oldest = before;
        }
        oldest
    }

    /// `range` lies within one segment, and has been flushed.
    pub fn read(&self, range: Range<Lsn>) -> ArchiveResult<Vec<u8>> {
        let mut bytes = vec![0; range.end.since(range.start) as usize];
        let start = segment_start(self.segments, range.start);
        // A later timeline's file begins with a copy of the earlier one's, which a standby may never have had.
        let mut files = self.files_at(start).filter(|(_, end)| *end >= range.end).peekable();
        while let Some((file, _)) = files.next() {
            let path = self.path(file);
            let read = no_links::open(&path)
                .and_then(|open| open.read_exact_at(&mut bytes, range.start.since(start)));
            // PostgreSQL renames a file before it uses it again.
            match read.and_then(|()| no_links::open(&path)) {
                Ok(_) => return Ok(bytes),
                Err(error) if error.kind() == ErrorKind::NotFound && files.peek().is_some() => {}
                Err(error) => return Err(ArchiveError::file(&path)(error)),
            }
        }
        Err(ArchiveError::BadLog { at: range.start, why: "no timeline holds it" })
    }
}
