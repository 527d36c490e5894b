//! Keeps a replica's WAL from before the fork through a rewind.
//!
//! pg_rewind deletes the files that its source does not list, and the source [lists no segments](super::rewind_source).
//! Hard links outside the data directory keep them. Everything here blocks.

use super::error::InstanceError;
use super::paths::Paths;
use super::segment_size::segments;
use super::{files, no_links, torn_record, wal};
use quorate_model::{Lsn, Timeline};
use rustix::fs::{AtFlags, CWD};
use std::io;

/// The end of the WAL that the replica and its source have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RewindFork {
    lsn: Lsn,
    timeline: Timeline,
}

impl RewindFork {
    /// Finds it in pg_rewind's messages.
    pub(super) fn parse(messages: &str) -> Option<RewindFork> {
        let (_, rest) = messages.split_once("servers diverged at WAL location ")?;
        let (line, _) = rest.split_once('\n')?;
        let (lsn, timeline) = line.split_once(" on timeline ")?;
        Some(RewindFork { lsn: lsn.parse().ok()?, timeline: Timeline(timeline.parse().ok()?) })
    }
}

fn segment_names(entries: std::fs::ReadDir) -> io::Result<Vec<String>> {
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| wal::is_segment_name(name));
    Ok(names)
}

impl Paths {
    pub(super) fn keep_wal(&self) -> Result<(), InstanceError> {
        let pg_wal = self.wal();
        let kept = self.kept_wal();
        files::remove_tree(&kept)?;
        files::make_directory(&kept, 0o700)?;
        let link = || {
            let directory = no_links::open_directory(&pg_wal)?;
            for name in segment_names(no_links::list(&directory)?)? {
                rustix::fs::linkat(&directory, &name, CWD, kept.join(&name), AtFlags::empty())?;
            }
            Ok(())
        };
        link().map_err(InstanceError::file("making hard links to the segments in", &pg_wal))
    }

    /// Puts back the WAL up to the fork, and nothing after it. While PostgreSQL has no file of the new timeline, it reads
    /// the old timeline's, and would replay the divergent records. The caller flushes the files.
    pub(super) fn restore_wal(&self, fork: RewindFork) -> Result<(), InstanceError> {
        let pg_wal = self.wal();
        let kept = self.kept_wal();
        let log = segments(&kept)?;
        let is_common = |name: &String| {
            wal::timeline_of_file(name).is_some_and(|timeline| timeline <= fork.timeline)
                && log.number_of_file(name).is_some_and(|number| number <= log.number(fork.lsn))
        };
        let put_back = || {
            let directory = no_links::open_directory(&pg_wal)?;
            for name in segment_names(std::fs::read_dir(&kept)?)?.into_iter().filter(is_common) {
                rustix::fs::renameat(CWD, kept.join(&name), &directory, &name)?;
            }
            Ok(())
        };
        put_back().map_err(InstanceError::file("moving segments back to", &pg_wal))?;
        torn_record::cut(&pg_wal, fork.lsn)?;
        files::remove_tree(&kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fork_is_read_only_from_a_whole_line() {
        let said = "pg_rewind: connected to server\n\
            pg_rewind: servers diverged at WAL location 1/0E8209D8 on timeline 12\n";
        assert_eq!(
            RewindFork::parse(said),
            Some(RewindFork { lsn: Lsn(0x1_0E82_09D8), timeline: Timeline(12) })
        );
        assert!((0..said.len()).all(|end| RewindFork::parse(&said[..end]).is_none()));
    }
}
