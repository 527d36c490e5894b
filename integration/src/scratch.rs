//! The directories of test clusters.

use crate::size;
use anyhow::Context;
use rustix::fs::StatVfsMountFlags;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Unix socket paths must be short, so `TMPDIR` is not used.
pub const ON_DISK: &str = "/tmp";
const IN_MEMORY: &str = "/dev/shm";
/// Several times what a cluster of the quick run needs, so that no node finds its disk nearly full.
const LEAST_FREE_BYTES: u64 = 4 << 30;

/// Where tests keep their clusters: in memory if the run is quick and there is room, so that flushes cost no time.
pub fn for_tests() -> &'static Path {
    let is_usable = rustix::fs::statvfs(IN_MEMORY).is_ok_and(|stats| {
        let free = stats.f_bavail * stats.f_frsize;
        // Some tests run programs from their directory.
        let forbids = stats.f_flag.intersects(StatVfsMountFlags::NOEXEC | StatVfsMountFlags::RDONLY);
        !forbids && free >= LEAST_FREE_BYTES && stats.f_bavail >= stats.f_blocks / 2
    });
    Path::new(if is_usable && !size::is_full() { IN_MEMORY } else { ON_DISK })
}

/// Creates a directory that instances can enter even if they run as `postgres`. The caller removes it.
pub fn create_in(parent: &Path) -> anyhow::Result<PathBuf> {
    let made = tempfile::Builder::new().prefix("q-").tempdir_in(parent);
    let directory = made.with_context(|| format!("a directory in {}", parent.display()))?.keep();
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755))?;
    Ok(directory)
}
