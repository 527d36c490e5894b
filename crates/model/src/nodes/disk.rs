//! A node's reports about its file systems.

use serde::{Deserialize, Serialize};
use std::fmt;

/// One file system, identified by a directory that the node uses on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskReport {
    pub directory: String,
    pub keeps: Vec<DiskContent>,
    /// Zero, like `free_bytes`, until the first measurement.
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub state: DiskState,
}

/// What a node keeps on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskContent {
    /// Replicas of databases.
    Copies,
    /// The node's copy of the partition map.
    Map,
    Sockets,
    /// The daemon's log.
    Log,
}

/// Ordered from best to worst.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DiskState {
    Healthy,
    NearlyFull,
    /// No work that needs space can start.
    Full,
    /// Its usage cannot be measured, or writes fail although it has space.
    Failing(String),
}

impl DiskState {
    pub fn is_unwritable(&self) -> bool {
        matches!(self, DiskState::Full | DiskState::Failing(_))
    }
}

impl DiskReport {
    pub fn keeps(&self, what: DiskContent) -> bool {
        self.keeps.contains(&what)
    }
}

/// The disk that holds the replicas, or that of their WAL if it is in a worse state.
pub fn replica_disk(disks: &[DiskReport]) -> Option<&DiskReport> {
    disks.iter().rev().filter(|disk| disk.keeps(DiskContent::Copies)).max_by_key(|disk| &disk.state)
}

impl fmt::Display for DiskReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DiskReport { directory, total_bytes, free_bytes, state, .. } = self;
        let room = format!("{} of {} free", Size(*free_bytes), Size(*total_bytes));
        match state {
            DiskState::Healthy => write!(f, "{directory}: {room}"),
            DiskState::NearlyFull => write!(f, "the disk of {directory} is nearly full: {room}"),
            DiskState::Full => write!(f, "the disk of {directory} is full: {room}"),
            DiskState::Failing(error) => write!(f, "the disk of {directory} fails: {error}"),
        }
    }
}

/// Displays a number of bytes in MB or GB.
#[derive(Clone, Copy, Debug)]
pub struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const GB_FROM_MB: u64 = 10_000;
        match self.0 / 1_000_000 {
            mb if mb < GB_FROM_MB => write!(f, "{mb} MB"),
            mb => write!(f, "{} GB", mb / 1_000),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_few_digits() {
        assert_eq!(Size(12_900_000).to_string(), "12 MB");
        assert_eq!(Size(9_999_000_000).to_string(), "9999 MB");
        assert_eq!(Size(10_000_000_000).to_string(), "10 GB");
    }
}
