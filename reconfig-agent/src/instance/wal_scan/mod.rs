//! Finds a standby's position in its files, for standbys that accept no SQL ([`super::without_sql`]) or have much to
//! replay ([`super::backlog`]). A scan remembers where it stopped. Everything here blocks.

mod epoch_rows;
mod reader;

use super::error::InstanceError;
use epoch_rows::EpochRows;
use quorate_model::{Epoch, Lsn, Position, Timeline};
use quorate_pg_files::record::WalRecord;
use reader::WalReader;
use std::path::{Path, PathBuf};

pub const WHAT: &str = "reading the log";

/// The checkpoint that `pg_control` names, or the point that replay has reached.
#[derive(Clone, Copy, Debug)]
pub struct ScanStart {
    pub redo: Lsn,
    pub timeline: Timeline,
    /// The next transaction id, with its wraparound count.
    pub next_xid: i64,
}

/// What the files hold.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    pub position: Position,
    /// An incomplete record follows, and reaches into a later segment.
    pub is_torn: bool,
    /// Above every committed transaction id, and not above the first id that a promotion would assign.
    pub next_xid: i64,
}

/// Starts at the redo point of the last checkpoint, as recovery does.
pub struct WalScan {
    reader: WalReader,
    rows: EpochRows,
    next_xid: i64,
}

impl WalScan {
    pub fn begin(data: &Path, pg_wal: PathBuf, start: ScanStart) -> Result<WalScan, InstanceError> {
        Ok(WalScan {
            reader: WalReader::new(pg_wal, start.redo, start.timeline)?,
            rows: EpochRows::load(data)?,
            next_xid: start.next_xid,
        })
    }

    /// Reads on to the last whole record. After an error the scan must be discarded.
    pub fn advance(&mut self) -> Result<LogEnd, InstanceError> {
        let is_torn = self.reader.read_to_end(|record, end| {
            pass_xid(&mut self.next_xid, record);
            self.rows.replay(record, end)
        })?;
        let (lsn, timeline) = self.reader.end();
        let position = Position { epoch: self.rows.highest_committed()?, lsn, timeline };
        Ok(LogEnd { position, is_torn, next_xid: self.next_xid })
    }
}

/// Starts where replay is, with the epoch row that SQL shows there. It cannot follow a change of that row.
pub struct BacklogScan {
    reader: WalReader,
    epoch: Epoch,
    /// The transaction that has updated the row, and whose commit may follow.
    updater: u32,
    next_xid: i64,
    /// The end of the last record that may have changed the epoch.
    pub epoch_change: Option<Lsn>,
}

impl BacklogScan {
    pub fn begin(
        pg_wal: PathBuf,
        start: ScanStart,
        epoch: Epoch,
        updater: u32,
    ) -> Result<Self, InstanceError> {
        let reader = WalReader::new(pg_wal, start.redo, start.timeline)?;
        Ok(BacklogScan { reader, epoch, updater, next_xid: start.next_xid, epoch_change: None })
    }

    pub fn end(&self) -> Lsn {
        self.reader.end().0
    }

    /// As [`WalScan::advance`]. The epoch is right only without an `epoch_change`.
    pub fn advance(&mut self) -> Result<LogEnd, InstanceError> {
        let is_torn = self.reader.read_to_end(|record, end| {
            pass_xid(&mut self.next_xid, record);
            if epoch_rows::may_update(record) || record.is_commit() && record.xid == self.updater {
                self.epoch_change = Some(end);
            }
            Ok(())
        })?;
        let (lsn, timeline) = self.reader.end();
        Ok(LogEnd {
            position: Position { epoch: self.epoch, lsn, timeline },
            is_torn,
            next_xid: self.next_xid,
        })
    }
}

/// Where the WAL ends, and on which timeline. `None` unless the record at `checkpoint` is its last checkpoint.
pub fn end_after_last_checkpoint(
    pg_wal: PathBuf,
    checkpoint: Lsn,
    timeline: Timeline,
) -> Result<Option<(Lsn, Timeline)>, InstanceError> {
    let mut reader = WalReader::new(pg_wal, checkpoint, timeline)?;
    let mut checkpoints = 0;
    reader.read_to_end(|record, _| {
        checkpoints += u64::from(record.is_checkpoint());
        Ok(())
    })?;
    Ok((checkpoints == 1).then(|| reader.end()))
}

/// Ids in the WAL have 32 bits and wrap around.
fn pass_xid(next_xid: &mut i64, record: &WalRecord<'_>) {
    let ahead = record.xid.wrapping_sub(*next_xid as u32) as i32;
    if record.xid != 0 && ahead >= 0 {
        *next_xid += i64::from(ahead) + 1;
    }
}

fn unexpected(detail: &str) -> InstanceError {
    InstanceError::Protocol { what: WHAT, detail: detail.to_owned() }
}
