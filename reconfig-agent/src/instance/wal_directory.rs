//! Puts a replica's WAL on a disk of its own.
//!
//! `data/pg_wal` is then a link for PostgreSQL. The daemon follows no link that the instance could have made, so it has
//! its own beside `data`.

use super::base_backup::SEED_DEADLINE;
use super::error::InstanceError;
use super::files::{self, FileSystem, blocking};
use super::paths::Paths;
use super::user::OsUser;
use super::{Inner, spawn, tool};
use rustix::process::Signal;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const WHAT: &str = "moving the WAL";
const KEPT_EXTENSION: &str = "kept";

impl Paths {
    fn wal_link(&self) -> PathBuf {
        self.root.join("wal")
    }

    fn has_wal_inside(&self) -> bool {
        self.data.join("pg_wal").symlink_metadata().is_ok_and(|found| found.is_dir())
    }

    /// The directory of the WAL.
    pub fn wal(&self) -> PathBuf {
        if self.wal_link().is_symlink() && !self.has_wal_inside() {
            self.wal_link()
        } else {
            self.data.join("pg_wal")
        }
    }

    /// Holds hard links to the segments during a rewind, and so is on their file system.
    pub(super) fn kept_wal(&self) -> PathBuf {
        let home = self.wal_link().read_link().ok().filter(|_| !self.has_wal_inside());
        home.unwrap_or_else(|| self.root.join("pg_wal")).with_added_extension(KEPT_EXTENSION)
    }

    /// Makes an empty directory on the disk for WAL, if the node has one. Blocking.
    pub(super) fn make_wal_home(&self, user: &OsUser) -> Result<Option<&Path>, InstanceError> {
        let Some(home) = &self.wal_home else { return Ok(None) };
        self.remove_wal_home()?;
        files::remove_tree(home)?;
        files::make_directory(home, 0o700)?;
        user.own(home)?;
        user.check_reaches(home)?;
        symlink(home, self.wal_link()).map_err(InstanceError::file("linking to", home))?;
        Ok(Some(home))
    }

    /// Blocking.
    pub(super) fn remove_wal_home(&self) -> Result<(), InstanceError> {
        let Ok(home) = self.wal_link().read_link() else { return Ok(()) };
        files::remove_tree(&home.with_added_extension(KEPT_EXTENSION))?;
        files::remove_tree(&home)?;
        files::remove(&self.wal_link())
    }

    /// Finishes a move, which may have been interrupted. Blocking.
    fn link_wal(&self) -> Result<(), InstanceError> {
        let inside = self.data.join("pg_wal");
        if self.has_wal_inside() {
            return Ok(());
        }
        let Ok(home) = self.wal_link().read_link() else {
            return if inside.is_symlink() { Err(InstanceError::ForeignWalLink) } else { Ok(()) };
        };
        home.metadata().map_err(InstanceError::file("looking for pg_wal at", &home))?;
        if inside.read_link().ok().as_ref() != Some(&home) {
            files::remove(&inside)?;
            symlink(&home, &inside).map_err(InstanceError::file("linking to", &home))?;
            files::sync_directory(&self.data)?;
        }
        files::remove_tree(&self.root.join("pg_wal.moved"))
    }
}

impl Inner {
    /// Flushes what a copy or a rewind has written to a separate disk. Blocking.
    pub fn sync_wal_disk(&self) -> Result<(), InstanceError> {
        if self.paths.has_wal_inside() { Ok(()) } else { FileSystem::open(&self.paths.wal())?.sync() }
    }

    /// The instance is stopped.
    pub async fn place_wal(self: &Arc<Self>) -> Result<(), InstanceError> {
        let inner = self.clone();
        let home = blocking(WHAT, move || {
            inner.paths.link_wal()?;
            let home =
                if inner.paths.has_wal_inside() { inner.paths.make_wal_home(&inner.user)? } else { None };
            home.map(|home| Ok((home.to_owned(), FileSystem::open(home)?))).transpose()
        });
        let Some((home, disk)) = home.await? else { return Ok(()) };
        // As the instance's user, who could have planted links.
        let mut command = spawn::command(Path::new("cp"), &self.user, Signal::KILL);
        command.arg("-Rp").arg(self.paths.data.join("pg_wal/.")).arg(home);
        tool::run("cp", command, SEED_DEADLINE, |_| ()).await?;
        let paths = self.paths.clone();
        blocking(WHAT, move || {
            disk.sync()?;
            files::sync_directory(&paths.root)?;
            let inside = paths.data.join("pg_wal");
            std::fs::rename(&inside, paths.root.join("pg_wal.moved"))
                .map_err(InstanceError::file("moving", &inside))?;
            paths.link_wal()
        })
        .await
    }
}
