//! Builds the image of one major, and copies it.

use super::BLANK_DATABASE;
use super::head::{CONTROL_FILE, DataHead, SEGMENT_BYTES};
use crate::instance::files::{self, FileSystem, blocking};
use crate::instance::first_data::{self, FIRST_EPOCH};
use crate::instance::locate::Installation;
use crate::instance::wal::PAGE_BYTES;
use crate::instance::{DROPPED_SUFFIX, InstanceError, OsUser, no_links, tool};
use parking_lot::Mutex;
use quorate_model::ClusterSetting;
use quorate_model::tenants::DEFAULT_CTYPE;
use sha2::{Digest, Sha256};
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const WHAT: &str = "preparing an image";
const DEADLINE: Duration = Duration::from_secs(120);
const ORIGINAL: &str = "original";
/// Files with these endings differ between nodes. Every start writes them anew, or does without them.
const OMITTED: [&str; 4] = [".conf", ".opts", "pgstat.stat", "pg_internal.init"];

pub struct PreparedImage {
    /// Only the daemon can enter it.
    directory: PathBuf,
    pub head: DataHead,
    /// Covers the names and contents of a copy's files, before its head is written.
    pub digest: Vec<u8>,
    /// See [`Installation::stamp`].
    pub stamp: u64,
    /// Flushed copies.
    pub spares: Mutex<Vec<PathBuf>>,
}

impl PreparedImage {
    pub async fn build(
        directory: PathBuf,
        postgres: &Installation,
        user: &OsUser,
    ) -> Result<PreparedImage, InstanceError> {
        let stamp = postgres.stamp();
        let data = directory.join(ORIGINAL);
        let outer = directory.clone();
        let inner = data.clone();
        let owner = user.clone();
        blocking(WHAT, move || {
            remove(&outer)?;
            files::make_directory(&outer, 0o711)?;
            files::make_directory(&inner, 0o700)?;
            owner.own(&inner)
        })
        .await?;
        let initdb = first_data::initdb(&postgres.bin.join("initdb"), postgres.version, user, &data);
        tool::run("initdb", initdb, DEADLINE, |_| ()).await?;
        // The smallest limits, because a standby refuses to start with lower ones than `pg_control` records.
        let least =
            ClusterSetting::ALL.map(|setting| format!("--{}={}", setting.name(), setting.range().start()));
        let mut fill = first_data::single_user(&postgres.bin.join("postgres"), user, &data, &statements());
        fill.args(least).arg("postgres");
        tool::run("postgres --single", fill, DEADLINE, |_| ()).await?;
        blocking(WHAT, move || {
            files::make_directory(&directory, 0o700)?;
            let head = DataHead::read(&data).map_err(InstanceError::file("reading", &data))?;
            let (spare, digest) = copy_original(&directory, &head)?;
            Ok(PreparedImage { directory, head, digest, stamp, spares: Mutex::new(vec![spare]) })
        })
        .await
    }

    /// Blocking.
    pub fn copy(&self) -> Result<PathBuf, InstanceError> {
        let (copy, digest) = copy_original(&self.directory, &self.head)?;
        if digest != self.digest {
            return Err(InstanceError::Unusable("the image has changed on the disk".to_owned()));
        }
        Ok(copy)
    }
}

/// Renames the image first, so that no creation takes a spare that is half deleted. Blocking.
pub fn remove(directory: &Path) -> Result<(), InstanceError> {
    let aside = directory.with_extension(DROPPED_SUFFIX);
    files::remove_tree(&aside)?;
    if directory.exists() {
        std::fs::rename(directory, &aside).map_err(InstanceError::file("moving aside", directory))?;
    }
    files::remove_tree(&aside)
}

fn statements() -> [String; 4] {
    [
        // Advances the oid counter: the daemon expects its table and the tenant's database at user oids.
        "DO $$ BEGIN WHILE pg_nextoid('pg_class', 'oid', 'pg_class_oid_index') < 16384 LOOP END LOOP; END $$"
            .to_owned(),
        first_data::daemon_tables(FIRST_EPOCH, uuid::Uuid::nil(), "postgres"),
        format!(
            "CREATE DATABASE {BLANK_DATABASE} TEMPLATE template0 LC_CTYPE '{DEFAULT_CTYPE}' STRATEGY FILE_COPY"
        ),
        "SELECT pg_switch_wal()".to_owned(),
    ]
}

/// Returns a flushed copy, whose `pg_control` and WAL are zeros, and its digest.
fn copy_original(directory: &Path, head: &DataHead) -> Result<(PathBuf, Vec<u8>), InstanceError> {
    static COPIES: AtomicU64 = AtomicU64::new(0);
    let disk = FileSystem::open(directory)?;
    let to = directory.join(format!("copy-{}", COPIES.fetch_add(1, Ordering::Relaxed)));
    let mut copy = TreeCopy { from: directory.join(ORIGINAL), to, digest: Sha256::new() };
    copy.add_directory(Path::new(""))
        .and_then(|()| copy.add_file(CONTROL_FILE.as_ref(), &[0; PAGE_BYTES as usize]))
        .and_then(|()| copy.add_file(&head.segment()?, &vec![0; SEGMENT_BYTES as usize]))
        .map_err(InstanceError::file("copying an image to", &copy.to))?;
    disk.sync()?;
    Ok((copy.to, copy.digest.finalize().to_vec()))
}

struct TreeCopy {
    from: PathBuf,
    to: PathBuf,
    digest: Sha256,
}

impl TreeCopy {
    fn add_directory(&mut self, directory: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(self.to.join(directory))?;
        self.digest.update(format!("{}/\n", directory.display()));
        let mut entries = std::fs::read_dir(self.from.join(directory))?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(|entry| entry.file_name());
        for entry in entries {
            let path = directory.join(entry.file_name());
            let is_head = path.starts_with("pg_wal") || path.ends_with(CONTROL_FILE);
            if entry.file_type()?.is_dir() {
                self.add_directory(&path)?;
            } else if !is_head && !OMITTED.iter().any(|ending| path.to_string_lossy().ends_with(ending)) {
                self.add_file(&path, &no_links::read(&entry.path())?)?;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.digest.update(format!("{} {}\n", path.display(), content.len()));
        self.digest.update(content);
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(self.to.join(path))?
            .write_all(content)
    }
}
