//! Hands a data directory to another user: that of a release before 0.7, or of a restored disk.

use super::error::InstanceError;
use super::paths::Paths;
use super::user::OsUser;
use super::{no_links, orphan};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Uid};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use tokio::runtime::{Handle, RuntimeFlavor};

/// PostgreSQL's own directories have four levels.
const MAX_DEPTH: u32 = 16;

impl Paths {
    /// The data directory is the daemon's meanwhile, so a takeover that is interrupted is repeated, for whichever user. Blocking.
    pub fn take_over(&self, user: &OsUser) -> Result<(), InstanceError> {
        let (Some((uid, gid)), Some(former)) = (user.switch(), self.owner()) else { return Ok(()) };
        if former == uid {
            return Ok(());
        }
        // It can take seconds, and the runtime's other tasks keep this node in the cluster.
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => {
                tokio::task::block_in_place(|| self.hand_over(former, uid, gid, user))
            }
            _ => self.hand_over(former, uid, gid, user),
        }
    }

    fn hand_over(&self, former: u32, uid: u32, gid: u32, user: &OsUser) -> Result<(), InstanceError> {
        orphan::clear(self)?;
        tracing::info!(data = %self.data.display(), user = user.name(), "a data directory gets a new owner");
        let owners = OwnerChange { former, uid: Uid::from_raw(uid), gid: Gid::from_raw(gid) };
        let hand_over = || {
            let data = no_links::open_directory(&self.data)?;
            rustix::fs::fchown(&data, Some(Uid::ROOT), None)?;
            data.sync_all()?;
            owners.apply_below(&data, MAX_DEPTH)?;
            if self.wal() != self.data.join("pg_wal") {
                let wal = no_links::open_directory(&self.wal())?;
                owners.apply_below(&wal, MAX_DEPTH)?;
                user.own_file(&wal)?;
            }
            user.own_file(&data)?;
            data.sync_all()
        };
        hand_over().map_err(InstanceError::file("changing the owner of", &self.data))
    }
}

struct OwnerChange {
    former: u32,
    uid: Uid,
    gid: Gid,
}

impl OwnerChange {
    fn apply_below(&self, directory: &(impl AsFd + AsRawFd), depth: u32) -> io::Result<()> {
        let depth =
            depth.checked_sub(1).ok_or_else(|| io::Error::other("its directories are nested too deeply"))?;
        for entry in no_links::list(directory)? {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file = rustix::fs::openat(directory, entry?.file_name(), flags, Mode::empty())?;
            let found = rustix::fs::fstat(&file)?;
            if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
                self.apply_below(&file, depth)?;
            } else if found.st_nlink > 1 && (found.st_uid != self.former || found.st_uid == 0) {
                // A hard link to somebody else's file.
                continue;
            }
            rustix::fs::chownat(&file, "", Some(self.uid), Some(self.gid), AtFlags::EMPTY_PATH)?;
        }
        Ok(())
    }
}
