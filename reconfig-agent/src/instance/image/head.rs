//! The only two places in which the databases of one image differ at first: `pg_control` and the first WAL page.

use crate::instance::no_links;
use crate::instance::wal::{SEGMENT_MIB, Segments};
use bytes::Buf;
use quorate_model::{Lsn, Timeline};
use serde::{Deserialize, Serialize};
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub const CONTROL_FILE: &str = "global/pg_control";
pub const SEGMENT_BYTES: u64 = SEGMENT_MIB << 20;
/// All of `ControlFileData` fits into one sector, and so does a segment's header with a checkpoint record.
const HEAD_BYTES: usize = 512;
/// Offsets in `ControlFileData` and `XLogLongPageHeaderData`, the same from 15 to 18.
const CHECKPOINT_AT: usize = 32;
const WAL_IDENTIFIER_AT: usize = 24;
const FIRST_RECORD_AT: u64 = 40;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataHead {
    control: Vec<u8>,
    wal: Vec<u8>,
}

impl DataHead {
    /// Reads a cleanly stopped instance whose last checkpoint begins a segment. Blocking.
    pub(super) fn read(data: &Path) -> io::Result<DataHead> {
        let start_of = |file: &Path| {
            no_links::read(&data.join(file)).map(|all| all.into_iter().take(HEAD_BYTES).collect())
        };
        let mut head = DataHead { control: start_of(CONTROL_FILE.as_ref())?, wal: Vec::new() };
        head.wal = start_of(&head.segment()?)?;
        head.checksum_offset().map(|_| head)
    }

    /// The path of the only WAL segment, within the data directory.
    pub(super) fn segment(&self) -> io::Result<PathBuf> {
        let checkpoint = self.control.get(CHECKPOINT_AT..).and_then(|mut rest| rest.try_get_u64_ne().ok());
        let checkpoint = checkpoint.filter(|lsn| lsn % SEGMENT_BYTES == FIRST_RECORD_AT);
        let (lsn, segments) = checkpoint
            .zip(Segments::of(SEGMENT_BYTES))
            .ok_or_else(|| io::Error::other("the last checkpoint does not begin a WAL segment"))?;
        Ok(Path::new("pg_wal").join(segments.name(Timeline(1), Lsn(lsn))))
    }

    /// The checksum follows the last field, whose offset depends on the major.
    fn checksum_offset(&self) -> io::Result<usize> {
        let is_whole = self.control.len() == HEAD_BYTES && self.wal.len() == HEAD_BYTES;
        let is_checksum =
            |at: &usize| self.control[*at..].starts_with(&crc32c::crc32c(&self.control[..*at]).to_ne_bytes());
        let found = (CHECKPOINT_AT..HEAD_BYTES).step_by(4).find(|at| is_whole && is_checksum(at));
        found.ok_or_else(|| io::Error::other("pg_control has no valid checksum"))
    }

    /// The system identifier keeps one database's WAL and archive from being taken for another's.
    pub(super) fn with_identifier(&self, identifier: u64) -> io::Result<DataHead> {
        let at = self.checksum_offset()?;
        let mut head = self.clone();
        head.control[..8].copy_from_slice(&identifier.to_ne_bytes());
        head.wal[WAL_IDENTIFIER_AT..][..8].copy_from_slice(&identifier.to_ne_bytes());
        let checksum = crc32c::crc32c(&head.control[..at]);
        head.control[at..][..4].copy_from_slice(&checksum.to_ne_bytes());
        Ok(head)
    }

    /// Writes durably into a copy that only the daemon can reach. Blocking.
    pub(super) fn write(&self, copy: &Path) -> io::Result<()> {
        self.checksum_offset()?;
        for (name, bytes) in [(CONTROL_FILE.into(), &self.control), (self.segment()?, &self.wal)] {
            let file = OpenOptions::new().write(true).open(copy.join::<PathBuf>(name))?;
            file.write_all_at(bytes, 0)?;
            file.sync_data()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_head_that_is_cut_or_changed_anywhere_is_refused() {
        let mut control = vec![7; 288];
        control.extend(crc32c::crc32c(&control).to_ne_bytes());
        let used = control.len();
        control.resize(HEAD_BYTES, 0);
        let head = DataHead { control, wal: vec![0; HEAD_BYTES] }.with_identifier(9).unwrap();
        assert_eq!(head.checksum_offset().unwrap(), 288);
        for at in 0..used {
            let [mut changed, mut cut, mut cut_wal] = [head.clone(), head.clone(), head.clone()];
            changed.control[at] ^= 1;
            cut.control.truncate(at);
            cut_wal.wal.truncate(at);
            assert!(
                [changed, cut, cut_wal]
                    .iter()
                    .all(|head| head.with_identifier(1).is_err() && head.segment().is_err())
            );
        }
    }
}
