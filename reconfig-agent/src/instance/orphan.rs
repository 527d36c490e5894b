//! Clears processes that an earlier postmaster left on a data directory.
//!
//! A suspended postmaster can outlive its daemon, and backends can outlive a killed postmaster. Their shared
//! memory blocks a new start. They are identified by working directory and executable, never by a pid file
//! alone, because pids are reused.

use super::error::InstanceError;
use super::files;
use super::paths::{Paths, SOCKET_NAME};
use rustix::process::{Pid, Signal};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time for an immediate shutdown before SIGKILL.
const QUIT_GRACE: Duration = Duration::from_millis(1000);
/// Time for killed processes to exit. One in uninterruptible I/O does not.
const KILL_GRACE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(2);

/// Ends every PostgreSQL process on `paths.data`, then removes stale lock files. Blocking, bounded by
/// `QUIT_GRACE` + `KILL_GRACE`.
pub fn clear(paths: &Paths) -> Result<(), InstanceError> {
    let Ok(data) = paths.data.canonicalize() else { return Ok(()) };
    let postmaster = postmaster_pid(&data);
    if let Some(pid) = postmaster.filter(|pid| works_on(*pid, &data)) {
        tracing::warn!(pid, data = %data.display(), "a postmaster of an earlier daemon is stopped");
        if !u32::try_from(pid).is_ok_and(is_stopped) {
            signal(pid, Signal::QUIT);
            wait_until_gone(&data, QUIT_GRACE, &[]);
        }
    }
    let left = wait_until_gone(&data, KILL_GRACE, &[Signal::KILL]);
    if !left.is_empty() {
        return Err(InstanceError::Leftovers { pids: left });
    }
    // A postmaster that cannot be identified is not killed and keeps its lock file.
    if let Some(pid) = postmaster.filter(|pid| inspect(*pid, &data).is_none()) {
        return Err(InstanceError::Leftovers { pids: vec![pid] });
    }
    remove_stale_locks(paths, postmaster)
}

/// Kills what is left of an instance whose postmaster is gone. Blocking.
pub fn kill_all(data: &Path) -> Vec<i32> {
    match data.canonicalize() {
        Ok(data) => wait_until_gone(&data, KILL_GRACE, &[Signal::KILL]),
        Err(_) => Vec::new(),
    }
}

/// Stopped by a signal or a debugger: such a process reacts to nothing but SIGKILL.
pub fn is_stopped(pid: u32) -> bool {
    matches!(scheduler_state(pid), Some('T' | 't'))
}

/// Waiting for an event, and not for a disk or a processor.
pub fn is_asleep(pid: u32) -> bool {
    scheduler_state(pid) == Some('S')
}

/// Running, or waiting for a processor.
pub fn is_runnable(pid: u32) -> bool {
    scheduler_state(pid) == Some('R')
}

fn scheduler_state(pid: u32) -> Option<char> {
    quorate_pg_files::process::stat_fields(pid)?.first()?.chars().next()
}

/// Signals the processes on `data` until they are gone or `grace` ends. Returns the survivors.
fn wait_until_gone(data: &Path, grace: Duration, signals: &[Signal]) -> Vec<i32> {
    let deadline = Instant::now() + grace;
    loop {
        let left = processes_on(data);
        if left.is_empty() || Instant::now() >= deadline {
            return left;
        }
        for pid in &left {
            for s in signals {
                signal(*pid, *s);
            }
        }
        std::thread::sleep(POLL);
    }
}

fn processes_on(data: &Path) -> Vec<i32> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str().and_then(|name| name.parse().ok()))
        .filter(|pid| works_on(*pid, data))
        .collect()
}

fn works_on(pid: i32, data: &Path) -> bool {
    inspect(pid, data) == Some(true)
}

/// Whether this is a PostgreSQL process on `data`. None: it may be, and its links cannot be read. A zombie has neither
/// link and does not count: it holds nothing.
fn inspect(pid: i32, data: &Path) -> Option<bool> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let by_links =
        || Ok(process.join("cwd").read_link()? == data && is_postgres(&process.join("exe").read_link()?));
    let decided = |answer: io::Result<bool>| match answer {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
        answer => Some(answer.unwrap_or(false)),
    };
    decided(by_links()).or_else(|| match owner_of_candidate(&process, data) {
        Some(owner) => decided(as_user(owner, by_links)?),
        None => Some(false),
    })
}

/// The uid and gid of a live process that is called postgres and belongs to the owner of `data`. Anybody may read these.
fn owner_of_candidate(process: &Path, data: &Path) -> Option<(u32, u32)> {
    let name = std::fs::read_to_string(process.join("comm")).ok()?;
    let owner = process.metadata().ok()?;
    let matches = is_postgres(Path::new(name.trim_end()))
        && owner.uid() == data.metadata().ok()?.uid()
        && !std::fs::read(process.join("cmdline")).ok()?.is_empty();
    matches.then(|| (owner.uid(), owner.gid()))
}

/// Runs `read` with that user's file system identity. Without CAP_SYS_PTRACE, as in most containers, even root may read
/// the links of a process only with the identity of its owner (proc(5)).
fn as_user<T: Send>((uid, gid): (u32, u32), read: impl FnOnce() -> T + Send) -> Option<T> {
    // The identity belongs to the thread, and ends with it.
    let switched = move || {
        // SAFETY: both calls take a number and touch no memory. If they are refused, `read` is denied again.
        unsafe {
            libc::setfsgid(gid);
            libc::setfsuid(uid);
        }
        read()
    };
    std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, switched).ok()?.join().ok())
}

/// A program that was replaced by an upgrade is shown with ` (deleted)` behind its name.
fn is_postgres(exe: &Path) -> bool {
    let name = exe.file_name().unwrap_or_default().to_string_lossy();
    matches!(name.strip_suffix(" (deleted)").unwrap_or(&name), "postgres" | "postmaster")
}

fn postmaster_pid(data: &Path) -> Option<i32> {
    let text = super::no_links::read_text(&data.join("postmaster.pid")).ok()?;
    text.lines().next()?.trim().parse().ok().filter(|pid| *pid > 1)
}

fn signal(pid: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(pid) {
        // It may be gone already.
        let _ = rustix::process::kill_process(pid, signal);
    }
}

/// Removes lock files that would block the start: those with a reused pid, or with none after a power cut.
/// Otherwise `postmaster.pid` stays, so that PostgreSQL frees the shared memory that it names.
fn remove_stale_locks(paths: &Paths, postmaster: Option<i32>) -> Result<(), InstanceError> {
    let is_in_the_way = postmaster.is_none_or(|pid| Path::new(&format!("/proc/{pid}")).exists());
    if is_in_the_way {
        files::remove(&paths.data.join("postmaster.pid"))?;
    }
    let socket: PathBuf = paths.sockets.join(SOCKET_NAME);
    files::remove(&socket)?;
    files::remove(&paths.sockets.join(format!("{SOCKET_NAME}.lock")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::instance::OsUser;
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
    use std::io::Read;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::{CommandExt, ExitStatusExt};
    use std::process::{Child, Command, Stdio};

    /// A shell called postgres that works in a replica's data directory until its input is closed.
    fn orphan(home: &Path, replica: u64) -> (Paths, Child) {
        let user = OsUser::for_instances().unwrap();
        let paths = Paths::new(home, home, quorate_model::ReplicaId(replica)).unwrap();
        paths.prepare(&user).unwrap();
        let program = paths.root.join("postgres");
        assert!(Command::new("install").arg("/bin/sh").arg(&program).status().unwrap().success());
        let mut command = Command::new(program);
        command
            .args(["-c", "ulimit -c 0; echo $$ > postmaster.pid; echo; read line"])
            .current_dir(&paths.data);
        if let Some((uid, gid)) = user.switch() {
            command.uid(uid).gid(gid);
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        (paths, child)
    }

    /// Capabilities belong to a thread, so other tests keep theirs.
    fn clear_without(dropped: CapabilitySet, paths: &Paths) -> Result<(), InstanceError> {
        let paths = paths.clone();
        let thread = std::thread::spawn(move || {
            let mut sets = capabilities(None).unwrap();
            sets.effective.remove(dropped);
            set_capabilities(None, sets).unwrap();
            clear(&paths)
        });
        thread.join().unwrap()
    }

    #[test]
    fn orphans_are_found_without_cap_sys_ptrace() {
        let home = tempfile::tempdir_in("/tmp").unwrap();
        std::fs::set_permissions(&home, std::fs::Permissions::from_mode(0o755)).unwrap();
        let [(paths, mut ours), (_, mut other)] = [1, 2].map(|replica| orphan(home.path(), replica));
        if rustix::process::geteuid().is_root() {
            let hidden = clear_without(CapabilitySet::SYS_PTRACE | CapabilitySet::SETUID, &paths);
            assert!(hidden.is_err() && paths.data.join("postmaster.pid").exists(), "{hidden:?}");
        }
        clear_without(CapabilitySet::SYS_PTRACE, &paths).unwrap();
        // Waiting closes the input, so a shell that was not signalled exits by itself.
        assert!(ours.wait().unwrap().signal().is_some());
        assert!(other.wait().unwrap().signal().is_none());
    }

    #[test]
    fn only_postgres_is_taken_for_postgres() {
        assert!(is_postgres(Path::new("/usr/lib/postgresql/15/bin/postgres")));
        assert!(is_postgres(Path::new("/usr/lib/postgresql/15/bin/postgres (deleted)")));
        assert!(!is_postgres(Path::new("/bin/bash")));
        assert!(!is_postgres(Path::new("/usr/bin/postgres_exporter")));
    }
}
