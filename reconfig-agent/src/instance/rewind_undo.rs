//! Keeps a copy of the data during a rewind that must be reversible (safety:repair-before-open).
//!
//! From its first write until the instance is consistent, pg_rewind leaves data that is useless without the source. The
//! copy is durable before the marker `rewinding` exists, so it is whole whenever both are there.

use super::base_backup::SEED_DEADLINE;
use super::disk_space::DiskSpace;
use super::error::InstanceError;
use super::files::{self, FileSystem, blocking};
use super::paths::Paths;
use super::user::OsUser;
use super::{Inner, Instance, StopMode, orphan, spawn, tool};
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;

const WHAT: &str = "keeping the data from before a rewind";
const STOP_DEADLINE: Duration = Duration::from_secs(10);
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Work on files goes on when its rewind is cancelled. It keeps this lock, so that an undo waits for it.
pub(super) struct RewindLock(Arc<OwnedMutexGuard<()>>);

impl RewindLock {
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        what: &'static str,
        work: impl FnOnce() -> Result<T, InstanceError> + Send + 'static,
    ) -> Result<T, InstanceError> {
        let guard = self.0.clone();
        blocking(what, move || {
            let _held = guard;
            work()
        })
        .await
    }
}

impl Paths {
    fn original(&self) -> PathBuf {
        self.root.join("original")
    }

    /// The marker `rewinding` is absent, so what a crash leaves of the copy is never restored. Blocking.
    pub(super) fn discard_original(&self) -> Result<(), InstanceError> {
        files::remove_tree(&self.original())
    }

    /// The restore may be repeated after a crash at any step. Blocking.
    fn restore_original(&self, user: &OsUser) -> Result<(), InstanceError> {
        files::remove_tree(&self.kept_wal())?;
        let kept = self.original().join("data");
        if is_present(&kept)? {
            orphan::clear(self)?;
            files::remove_tree(&self.data)?;
            move_if_present(&kept, &self.data)?;
        }
        // The instance may have another user since the copy was made.
        self.take_over(user)?;
        move_if_present(&self.original().join("promoting"), &self.promoting)?;
        files::remove_durably(&self.rewinding)
    }
}

impl Instance {
    pub(super) async fn lock_for_rewind(&self) -> RewindLock {
        RewindLock(Arc::new(self.inner.lifecycle.clone().lock_owned().await))
    }

    /// Puts back the data from before a reversible rewind that has not finished. Returns whether there was one.
    pub(crate) async fn undo_rewind(&self) -> Result<bool, InstanceError> {
        let paths = &self.inner.paths;
        let is_finished = || self.was_rewound() && !paths.rewinding.exists();
        if !paths.original().exists() || is_finished() {
            return Ok(false);
        }
        self.stop(StopMode::Immediate, STOP_DEADLINE).await?;
        let lock = self.lock_for_rewind().await;
        if is_finished() {
            return Ok(false);
        }
        let inner = self.inner.clone();
        lock.blocking("undoing a rewind", move || {
            let paths = &inner.paths;
            if is_present(&paths.rewinding)? {
                paths.restore_original(&inner.user)?;
            }
            paths.discard_original()?;
            Ok(true)
        })
        .await
    }
}

impl Inner {
    /// The instance is stopped. WAL from a separate disk goes inside the copy, from where a start moves it back.
    pub(super) async fn keep_original(self: &Arc<Self>, lock: &RewindLock) -> Result<(), InstanceError> {
        let inner = self.clone();
        let disk = lock
            .blocking(WHAT, move || {
                let paths = &inner.paths;
                let kept = paths.original().join("data");
                orphan::clear(paths)?;
                let disk = FileSystem::open(&paths.root)?;
                files::make_directory(&paths.original(), 0o711)?;
                files::make_directory(&kept, 0o700)?;
                inner.user.own(&kept)?;
                if is_present(&paths.promoting)? {
                    std::fs::copy(&paths.promoting, paths.original().join("promoting"))
                        .map_err(InstanceError::file("copying", &paths.promoting))?;
                }
                Ok(disk)
            })
            .await?;
        // The instance's user makes the copy, because it could have planted links.
        let mut command = spawn::command(Path::new("cp"), &self.user, Signal::KILL);
        command.args(["-RLp", "--reflink=auto"]);
        command.arg(self.paths.data.join(".")).arg(self.paths.original().join("data"));
        tokio::select! {
            copied = tool::run("cp", command, SEED_DEADLINE, |_| ()) => copied?,
            error = wait_until_room_is_short(&self.paths.root) => return Err(error),
        }
        blocking(WHAT, move || disk.sync()).await
    }
}

/// The copy must not fill the disk of other databases.
async fn wait_until_room_is_short(directory: &Path) -> InstanceError {
    loop {
        let path = directory.to_owned();
        let check =
            move || DiskSpace::check_room_for_wal(&path).map_err(InstanceError::file("copying in", &path));
        if let Err(error) = blocking(WHAT, check).await {
            return error;
        }
        tokio::time::sleep(ROOM_CHECK_INTERVAL).await;
    }
}

fn is_present(path: &Path) -> Result<bool, InstanceError> {
    path.try_exists().map_err(InstanceError::file("looking for", path))
}

fn move_if_present(from: &Path, to: &Path) -> Result<(), InstanceError> {
    if !is_present(from)? {
        return Ok(());
    }
    std::fs::rename(from, to).map_err(InstanceError::file("moving", from))?;
    files::sync_parent(to)?;
    files::sync_parent(from)
}
