//! Preallocates space for the map, so that one database filling the disk cannot stop all failovers.

use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};

/// Many times what the log grows by while a disk is full.
const RESERVE_BYTES: u64 = 16 * 1024 * 1024;

const NONE: u64 = u64::MAX;

/// Blocks allocated past the end of a file.
pub(super) struct Reserve {
    file: File,
    /// The file length at the last allocation, or [`NONE`] if there is no reserve.
    behind: AtomicU64,
}

impl Reserve {
    pub(super) fn of(file: File) -> Reserve {
        Reserve { file, behind: AtomicU64::new(NONE) }
    }

    /// Allocates the reserve if the disk has space. On copy-on-write file systems such as btrfs this
    /// guarantees nothing, and the map waits until space is freed.
    pub(super) fn keep(&self) {
        let Ok(length) = self.file.metadata().map(|about| about.len()) else { return };
        if self.behind.load(Ordering::Relaxed) == length {
            return;
        }
        let all = length + RESERVE_BYTES;
        let held = match fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, all) {
            Ok(()) => true,
            // Unsupported by the file system: do not retry.
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => true,
            Err(_) => false,
        };
        self.behind.store(if held { length } else { NONE }, Ordering::Relaxed);
    }
}
