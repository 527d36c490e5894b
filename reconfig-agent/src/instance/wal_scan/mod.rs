//! Finds a standby's position in its files, for standbys that accept no SQL (see [`super::without_sql`]).
//!
//! A scan starts at the redo point of the last checkpoint, as recovery does, and remembers where it stopped. Everything
//! here blocks.

mod epoch_rows;
mod reader;

use super::error::InstanceError;
use epoch_rows::EpochRows;
use quorate_model::{Lsn, Position, Timeline};
use reader::WalReader;
use std::path::Path;

pub const WHAT: &str = "reading the log";

/// The checkpoint that `pg_control` names.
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

pub struct WalScan {
    reader: WalReader,
    rows: EpochRows,
    next_xid: i64,
}

impl WalScan {
    pub fn begin(data: &Path, start: ScanStart) -> Result<WalScan, InstanceError> {
        Ok(WalScan {
            reader: WalReader::new(data.join("pg_wal"), start.redo, start.timeline)?,
            rows: EpochRows::load(data)?,
            next_xid: start.next_xid,
        })
    }

    /// Reads on to the last whole record. After an error the scan must be discarded.
    pub fn advance(&mut self) -> Result<LogEnd, InstanceError> {
        let is_torn = self.reader.read_to_end(|record, end| {
            // Ids in the WAL have 32 bits and wrap around.
            let ahead = record.xid.wrapping_sub(self.next_xid as u32) as i32;
            if record.xid != 0 && ahead >= 0 {
                self.next_xid += i64::from(ahead) + 1;
            }
            self.rows.replay(record, end)
        })?;
        let (lsn, timeline) = self.reader.end();
        let position = Position { epoch: self.rows.highest_committed()?, lsn, timeline };
        Ok(LogEnd { position, is_torn, next_xid: self.next_xid })
    }
}

fn unexpected(detail: &str) -> InstanceError {
    InstanceError::Protocol { what: WHAT, detail: detail.to_owned() }
}
