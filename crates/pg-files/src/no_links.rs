//! Reaches files in directories that an instance can write. The daemon is root and the instance may be in a tenant's
//! hands, so no link in such a directory is followed, and nothing but a regular file is read. All of it blocks.

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags};
use std::fs::{File, ReadDir};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

/// Above every file that is read whole.
const READ_LIMIT_BYTES: u64 = 64 << 20;

/// Links are followed only in directories of root or the daemon's user: those are the operator's.
fn walk(path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let daemon = rustix::process::geteuid().as_raw();
    let on_the_way = OFlags::PATH | OFlags::DIRECTORY;
    let mut at = rustix::fs::openat(CWD, ".", on_the_way | OFlags::CLOEXEC, Mode::empty())?;
    let mut names = path.components().peekable();
    while let Some(name) = names.next() {
        let mut flags = if names.peek().is_some() { on_the_way } else { flags };
        flags.set(OFlags::NOFOLLOW, ![0, daemon].contains(&rustix::fs::fstat(&at)?.st_uid));
        at = rustix::fs::openat(&at, name.as_os_str(), flags | OFlags::CLOEXEC, Mode::empty())?;
    }
    Ok(at)
}

/// A directory of the operator's, by a path that this module can walk. That is the same path unless it leads through a link
/// in another user's directory.
pub fn resolved(directory: PathBuf) -> PathBuf {
    if open_directory(&directory).is_ok() { directory } else { directory.canonicalize().unwrap_or(directory) }
}

fn regular(path: &Path, access: OFlags) -> io::Result<File> {
    // Opening a pipe would wait for its other end.
    let file = walk(path, access | OFlags::NONBLOCK)?;
    if FileType::from_raw_mode(rustix::fs::fstat(&file)?.st_mode) != FileType::RegularFile {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    Ok(file.into())
}

pub fn open(path: &Path) -> io::Result<File> {
    regular(path, OFlags::RDONLY)
}

pub fn open_to_write(path: &Path) -> io::Result<File> {
    regular(path, OFlags::WRONLY)
}

pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if open(path)?.take(READ_LIMIT_BYTES + 1).read_to_end(&mut bytes)? as u64 > READ_LIMIT_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}

pub fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?).into_owned())
}

pub fn open_directory(path: &Path) -> io::Result<File> {
    Ok(walk(path, OFlags::RDONLY | OFlags::DIRECTORY)?.into())
}

/// The entries' names and metadata can be used, but not their paths.
pub fn read_dir(path: &Path) -> io::Result<ReadDir> {
    list(&open_directory(path)?)
}

/// [`read_dir`] of a directory that is open.
pub fn list(directory: &impl AsRawFd) -> io::Result<ReadDir> {
    std::fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))
}

/// Removes a file, and flushes its directory.
pub fn remove_durably(path: &Path) -> io::Result<()> {
    let (directory, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let directory = open_directory(directory)?;
    rustix::fs::unlinkat(&directory, name, AtFlags::empty())?;
    directory.sync_all()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::{chown, symlink};

    #[test]
    fn only_the_operators_links_are_followed() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        ["secrets", "data"].into_iter().for_each(|name| std::fs::create_dir(at(name)).unwrap());
        std::fs::write(at("secrets/key"), "key").unwrap();
        for (link, target) in
            [("operators", "secrets"), ("data/pg_wal", "secrets"), ("data/file", "secrets/key")]
        {
            symlink(at(target), at(link)).unwrap();
        }
        rustix::fs::mkfifoat(CWD, at("data/pipe"), Mode::RUSR).unwrap();
        assert_eq!(read_text(&at("operators/key")).unwrap(), "key");
        assert!(read(&at("data/pipe")).is_err());
        File::create(at("large")).unwrap().set_len(READ_LIMIT_BYTES + 1).unwrap();
        assert!(read(&at("large")).is_err(), "a part was taken for the whole");
        if chown(at("data"), Some(65_533), None).is_err() {
            return eprintln!("left out: only root can make another user's directory");
        }
        for path in [at("data/file"), at("data/pg_wal/key")] {
            assert!(open(&path).is_err() && open_to_write(&path).is_err(), "{path:?}");
        }
        assert!(read_dir(&at("data/pg_wal")).is_err() && remove_durably(&at("data/pg_wal/key")).is_err());
        assert!(at("secrets/key").exists());
    }
}
