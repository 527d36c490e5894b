//! The files of tables and indexes, and what a scrub finds in them.

use crate::Lsn;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::Range;

/// The endings of a relation's files. The first is that of its rows.
pub const FORKS: [&str; 4] = ["", "_fsm", "_vm", "_init"];

/// It is shown as its path below the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RelationFile {
    /// The oid of its database, or 0 for a shared catalog.
    pub database: u32,
    pub node: u32,
    /// An index into [`FORKS`].
    pub fork: u8,
    pub segment: u32,
}

impl fmt::Display for RelationFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.database {
            0 => write!(f, "global/")?,
            database => write!(f, "base/{database}/")?,
        }
        write!(f, "{}{}", self.node, FORKS.get(usize::from(self.fork)).unwrap_or(&"_unknown"))?;
        if self.segment > 0 { write!(f, ".{}", self.segment) } else { Ok(()) }
    }
}

/// Pages are numbered from the start of their file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagesRead {
    /// Those that exist.
    pub count: u32,
    /// The first that have a wrong checksum or cannot be read.
    pub bad: Option<Range<u32>>,
    /// The first runs of pages that were never written.
    pub zero_runs: Vec<Range<u32>>,
    /// The first page that is in the WAL, with its LSN.
    pub first_logged: Option<(u32, Lsn)>,
}
