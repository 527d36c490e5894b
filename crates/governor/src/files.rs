//! Adds up the files of a data directory. It asks no backend, which would have to wait behind the tenant's own.

use quorate_reconfig_agent::instance::no_links;
use rustix::fs::{FallocateFlags, Mode, OFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// PostgreSQL's `FirstNormalObjectId`. The tenant's database is the only one above it.
const FIRST_NORMAL_OID: u32 = 16_384;
const TEMP: &str = "pgsql_tmp";
const KEPT_LOG_BYTES: u64 = 8 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSizes {
    /// As `pg_database_size`.
    pub database: u64,
    pub temp: u64,
    pub log: u64,
    /// The backends that have temporary files.
    pub spilling: BTreeSet<u32>,
}

impl FileSizes {
    /// Blocking. Files that vanish meanwhile count as empty.
    pub fn of(data: &Path, wal: &Path) -> FileSizes {
        let base = data.join("base");
        let is_tenants = |entry: &fs::DirEntry| {
            entry.file_name().to_str().and_then(|name| name.parse().ok()) >= Some(FIRST_NORMAL_OID)
        };
        let temp = temp_files(data);
        FileSizes {
            database: entries(&base)
                .filter(is_tenants)
                .map(|entry| size(&base.join(entry.file_name())))
                .sum(),
            temp: temp.values().sum(),
            log: size(wal),
            spilling: temp.into_keys().collect(),
        }
    }
}

/// Blocking. The bytes of each process's temporary files: `pgsql_tmp1234.0`, or a directory of that name for a parallel query.
pub fn temp_files(data: &Path) -> BTreeMap<u32, u64> {
    let (directory, mut sizes) = (data.join("base").join(TEMP), BTreeMap::new());
    for entry in entries(&directory) {
        let owner = || entry.file_name().to_str()?.strip_prefix(TEMP)?.split('.').next()?.parse().ok();
        *sizes.entry(owner().unwrap_or(0)).or_default() += entry_size(&directory, &entry, true);
    }
    sizes
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    no_links::read_dir(directory).into_iter().flatten().flatten()
}

fn size(directory: &Path) -> u64 {
    entries(directory).map(|entry| entry_size(directory, &entry, false)).sum()
}

fn entry_size(directory: &Path, entry: &fs::DirEntry, descends: bool) -> u64 {
    match entry.metadata() {
        Ok(found) if found.is_file() => found.len(),
        Ok(found) if found.is_dir() && descends => size(&directory.join(entry.file_name())),
        _ => 0,
    }
}

/// Frees all but the end of an instance's log, to which PostgreSQL adds a long report for each `out of memory`. Offsets
/// stay, because the instance's watcher reads from one.
pub fn trim_log(path: &Path) {
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    if fs::symlink_metadata(path).is_ok_and(|found| found.blocks() * 512 > 4 * KEPT_LOG_BYTES)
        && let Ok(file) = rustix::fs::open(path, flags, Mode::empty()).map(fs::File::from)
        && let Ok(found) = file.metadata()
    {
        // Not every file system can.
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let _ = rustix::fs::fallocate(&file, hole, 0, found.len().saturating_sub(KEPT_LOG_BYTES));
    }
}
