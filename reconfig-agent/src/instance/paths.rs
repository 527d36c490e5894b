//! Where an instance's files are.
//!
//! `<replicas>/r<ID>/` belongs to the daemon and holds what PostgreSQL must not touch (the promise, the marker that
//! the data is complete, the log); `data/` in it belongs to the instance's user. The two socket directories are
//! apart from it, because a socket's path may have no more than 107 bytes.

use super::error::InstanceError;
use super::files;
use super::user::OsUser;
use quorate_model::ReplicaId;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// `sun_path` without its closing zero byte.
pub const SOCKET_PATH_LIMIT_BYTES: usize = 107;

/// Every instance and every tunnel uses this name in its own directory.
pub const SOCKET_NAME: &str = ".s.PGSQL.5432";

/// The file name of [`Paths::complete`].
pub const COMPLETE_MARK: &str = "complete";
/// A file beside the data, while the replica may be older than what it has acknowledged.
pub const RESTORED_MARK: &str = "maybe-restored";

/// Only the daemon writes to a replica's directory; other users may traverse it.
const ROOT_MODE: u32 = 0o711;
const PRIVATE_MODE: u32 = 0o700;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Paths {
    pub root: PathBuf,
    /// PGDATA.
    pub data: PathBuf,
    /// Holds the instance's own socket.
    pub sockets: PathBuf,
    /// Holds the tunnel's socket: the host of `primary_conninfo`.
    pub tunnel: PathBuf,
    /// The replica's durable promise to an epoch; written by the agent.
    pub promise: PathBuf,
    pub log: PathBuf,
    /// Exists exactly when `data` was finished by bootstrap or seed.
    pub complete: PathBuf,
    /// Exists from before a promotion until its end is known to be in the log.
    pub promoting: PathBuf,
    /// Exists from before a rewind touches `data` until the instance has answered after it.
    pub rewinding: PathBuf,
    /// Exists from the end of a rewind until the replica is past its floor.
    pub rewound: PathBuf,
    /// Marks the data as unusable and holds the reason.
    pub distrusted: PathBuf,
    /// Where its WAL belongs, if the node has a directory for WAL. See [`Paths::wal`] for where it is.
    pub wal_home: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum PathError {
    #[error(
        "the socket path {path} has {bytes} bytes and the system allows {SOCKET_PATH_LIMIT_BYTES}: use a shorter run directory"
    )]
    TooLong { path: PathBuf, bytes: usize },
    #[error(
        "{0:?} cannot be written into a PostgreSQL configuration: it is relative, not UTF-8, or holds a control character"
    )]
    Unprintable(PathBuf),
}

impl Paths {
    pub fn new(replicas_dir: &Path, run_dir: &Path, replica: ReplicaId) -> Result<Paths, PathError> {
        let root = replicas_dir.join(replica.to_string());
        let paths = Paths {
            data: root.join("data"),
            sockets: run_dir.join(format!("{}s", replica.0)),
            tunnel: run_dir.join(format!("{}t", replica.0)),
            promise: root.join("promise"),
            log: root.join("postgres.log"),
            complete: root.join(COMPLETE_MARK),
            promoting: root.join("promoting"),
            rewinding: root.join("rewinding"),
            rewound: root.join("rewound"),
            distrusted: root.join("distrusted"),
            wal_home: None,
            root,
        };
        for path in [&paths.root, &paths.sockets, &paths.tunnel] {
            let printable = path.to_str().is_some_and(|s| !s.chars().any(char::is_control));
            if !printable || !path.is_absolute() {
                return Err(PathError::Unprintable(path.clone()));
            }
        }
        for directory in [&paths.sockets, &paths.tunnel] {
            let path = directory.join(SOCKET_NAME);
            let bytes = path.as_os_str().len();
            if bytes > SOCKET_PATH_LIMIT_BYTES {
                return Err(PathError::TooLong { path, bytes });
            }
        }
        Ok(paths)
    }

    /// For a replica of a server's database `postgres`. See [`quorate_model::tenants::maintenance_database`].
    pub fn of_server_database(self) -> Paths {
        let mut sockets = self.sockets.to_string_lossy().into_owned();
        sockets.pop();
        sockets.push(quorate_model::tenants::SERVER_DATABASE_SOCKETS);
        Paths { sockets: sockets.into(), ..self }
    }

    /// The parameters of the latest start that succeeded.
    pub fn last_good_parameters(&self) -> PathBuf {
        self.root.join("parameters")
    }

    /// Holds the term in which a primary went to sleep, until its next start.
    pub fn sleep_mark(&self) -> PathBuf {
        self.root.join("asleep")
    }

    /// What is wrong with a replica that does not run. Blocking.
    pub fn fault_at_rest(&self) -> Option<&'static str> {
        match () {
            () if !self.complete.exists()
                || !self.data.join("global/pg_control").exists()
                || !self.wal().exists() =>
            {
                Some("its data directory is gone")
            }
            () if self.distrusted.exists() => Some("its data is marked as unusable"),
            () => self.root.join(RESTORED_MARK).exists().then_some("it may be an older copy"),
        }
    }

    /// A directory for trial starts. Like the sockets, it needs no room on the replica's disk.
    pub fn scratch(&self) -> PathBuf {
        self.sockets.with_extension("check")
    }

    /// Holds the socket at which the daemon is the upstream of a restore or a rewind. Its path is as long as the
    /// tunnel's.
    pub fn archive_sockets(&self) -> PathBuf {
        let mut path = self.tunnel.to_string_lossy().into_owned();
        path.pop();
        (path + "a").into()
    }

    /// The uid that owns the data, if there is any. Blocking.
    pub fn owner(&self) -> Option<u32> {
        Some(self.data.metadata().ok()?.uid())
    }

    /// Makes the instance's directories, with their owners and modes, and checks that its user gets through to them.
    /// The tunnel makes its own. Blocking.
    pub fn prepare(&self, user: &OsUser) -> Result<(), InstanceError> {
        files::make_directory(&self.root, ROOT_MODE)?;
        for directory in [&self.data, &self.sockets] {
            files::make_directory(directory, PRIVATE_MODE)?;
            user.own(directory)?;
        }
        user.check_reaches(&self.data)?;
        user.check_reaches(&self.sockets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_socket_path_limit_is_checked_at_once() {
        let run = PathBuf::from(format!("/{}", "x".repeat(107 - 2 - 3 - SOCKET_NAME.len())));
        let replicas = Path::new("/var/lib/q");
        assert!(Paths::new(replicas, &run, ReplicaId(7)).is_ok());
        let error = Paths::new(replicas, &run, ReplicaId(10)).err();
        assert!(matches!(error, Some(PathError::TooLong { bytes: 108, .. })), "{error:?}");
        assert!(matches!(
            Paths::new(Path::new("relative"), Path::new("/run"), ReplicaId(1)),
            Err(PathError::Unprintable(_))
        ));
    }

    #[test]
    fn recorded_file_names() {
        let paths = Paths::new(Path::new("/replicas"), Path::new("/run"), ReplicaId(7)).unwrap();
        let name = |path: &Path| path.display().to_string();
        quorate_recorded::records!("replica-files")
            .fixed("data", name(&paths.data))
            .fixed("promise", name(&paths.promise))
            .fixed("complete", name(&paths.complete))
            .fixed("promoting", name(&paths.promoting))
            .fixed("rewinding", name(&paths.rewinding))
            .fixed("rewound", name(&paths.rewound))
            .fixed("distrusted", name(&paths.distrusted))
            .fixed("restored", RESTORED_MARK)
            .check();
    }
}
