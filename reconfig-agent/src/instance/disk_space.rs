//! The free space of a file system.

use rustix::fs::StatVfsMountFlags;
use std::io;
use std::path::Path;

/// With less free space PostgreSQL soon fails to create WAL segments, or to start.
const FULL_BYTES: u64 = 16 << 20;
/// A full disk stays full until this much is free. Recycled WAL frees space briefly, and a primary must not
/// flap between full disks.
const RECOVERED_BYTES: u64 = 8 * FULL_BYTES;
/// A disk is nearly full below a tenth of its size or this, whichever is less.
const SCARCE_BYTES: u64 = 10 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    /// Excludes the blocks reserved for root.
    pub free_bytes: u64,
}

impl DiskSpace {
    /// Also fails on a read-only file system: Linux remounts that way after disk errors.
    pub fn of(path: &Path) -> io::Result<DiskSpace> {
        let found = rustix::fs::statvfs(path)?;
        if found.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        Ok(DiskSpace {
            total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
            free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        })
    }

    /// The free bytes that the file system keeps from ordinary users.
    pub fn reserved_bytes(path: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(path)?;
        Ok(found.f_bfree.saturating_sub(found.f_bavail).saturating_mul(found.f_frsize))
    }

    pub fn is_full(self, was_full: bool) -> bool {
        self.free_bytes < if was_full { RECOVERED_BYTES } else { FULL_BYTES }
    }

    /// The WAL that an instance may keep for absent replicas and the archive, if it has `held` bytes now. It gets half of
    /// what is free above a reserve, and gives some back once the reserve is touched, before writers are throttled.
    pub fn wal_budget(self, held: u64) -> u64 {
        let reserve = (self.total_bytes / 5).min(20 << 30);
        let budget = match self.free_bytes.checked_sub(reserve) {
            Some(spare) => held + spare / 2,
            None => held.saturating_sub(reserve - self.free_bytes),
        };
        budget.max((self.total_bytes / 8).min(2 << 30))
    }

    /// Fails if the rest of the disk is needed for other databases to go on. Blocking.
    pub fn check_room_for_wal(directory: &Path) -> io::Result<()> {
        let DiskSpace { total_bytes, free_bytes } = DiskSpace::of(directory)?;
        if free_bytes < (SCARCE_BYTES / 2).min(total_bytes / 20) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }

    pub fn is_scarce(self) -> bool {
        self.free_bytes < SCARCE_BYTES.min(self.total_bytes / 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_until_there_is_room_for_more_than_a_moment() {
        let free = |mib: u64| DiskSpace { total_bytes: 1 << 40, free_bytes: mib << 20 };
        assert!(free(15).is_full(false) && !free(16).is_full(false));
        assert!(free(127).is_full(true) && !free(128).is_full(true));
        assert!(free(10_000).is_scarce() && !free(10_300).is_scarce());
        let small = DiskSpace { total_bytes: 1 << 30, free_bytes: 200 << 20 };
        assert!(!small.is_scarce(), "a tenth of a small one");
    }

    #[test]
    fn wal_may_fill_the_disk_up_to_a_reserve() {
        let budget = |free: u64, held: u64| {
            DiskSpace { total_bytes: 2 << 40, free_bytes: free << 30 }.wal_budget(held << 30) >> 30
        };
        assert_eq!(
            [budget(1_020, 1), budget(20, 1_001), budget(15, 1_006), budget(1, 1)],
            [501, 1_001, 1_001, 2]
        );
    }

    #[test]
    fn a_file_system_tells_its_room() {
        let room = DiskSpace::of(&std::env::temp_dir()).unwrap();
        assert!(room.total_bytes > 0 && room.free_bytes <= room.total_bytes);
    }
}
