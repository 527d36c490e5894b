//! The admin port's Unix socket. It asks for no password: whoever may open the file is an operator.

use anyhow::Context;
use rustix::fs::Mode;
use socket2::{Domain, SockAddr, Socket, Type};
use std::path::{Path, PathBuf};
use tokio::net::UnixListener;

/// Its members may use the socket besides the daemon's user. The packages create it.
const GROUP: &str = "quorate";
const BACKLOG: i32 = 64;

pub fn path(run_dir: &Path) -> PathBuf {
    run_dir.join("admin.sock")
}

/// Replaces the socket of an earlier daemon. The caller holds the lock on the directory.
pub fn bind(run_dir: &Path) -> anyhow::Result<UnixListener> {
    let path = path(run_dir);
    let open = || {
        quorate_transport::files::remove(&path)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(&path)?)?;
        // Nobody can connect before `listen`.
        let is_shared = group_id().is_some_and(|id| std::os::unix::fs::chown(&path, None, Some(id)).is_ok());
        rustix::fs::chmod(&path, Mode::from_raw_mode(if is_shared { 0o660 } else { 0o600 }))?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        UnixListener::from_std(std::os::fd::OwnedFd::from(socket).into())
    };
    open().with_context(|| format!("the admin socket {} cannot be opened", path.display()))
}

fn group_id() -> Option<u32> {
    let groups = std::fs::read_to_string("/etc/group").ok()?;
    groups
        .lines()
        .find_map(|line| line.strip_prefix(GROUP)?.strip_prefix(':')?.split(':').nth(1)?.parse().ok())
}
