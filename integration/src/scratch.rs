//! The directories of test clusters.

use anyhow::Context;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Unix socket paths must be short, so no other `TMPDIR` is used.
pub const ON_DISK: &str = "/tmp";
const IN_MEMORY: &str = "/dev/shm";

/// Where tests keep their clusters: in memory if the runner has chosen that for its temporary files.
pub fn for_tests() -> &'static Path {
    Path::new(if std::env::temp_dir() == Path::new(IN_MEMORY) { IN_MEMORY } else { ON_DISK })
}

/// Creates a directory that instances can enter even if they run as `postgres`. The caller removes it.
pub fn create_in(parent: &Path) -> anyhow::Result<PathBuf> {
    let made = tempfile::Builder::new().prefix("q-").tempdir_in(parent);
    let directory = made.with_context(|| format!("a directory in {}", parent.display()))?.keep();
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755))?;
    Ok(directory)
}
