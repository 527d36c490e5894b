//! Measures and limits the processes of an instance, through `/proc`.

use rustix::process::{Gid, Pid, Resource, Rlimit, Uid};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// `USER_HZ` is 100 on every Linux.
const MS_PER_TICK: u64 = 10;
/// Processes that are measured in one go, which takes about 0.2 ms.
const BURST: usize = 10;
const BURST_PAUSE: Duration = Duration::from_micros(500);
const LEAST_RESERVE: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessTimes {
    pub parent: u32,
    pub cpu_ms: u64,
    /// Of the children that it has reaped.
    pub children_cpu_ms: u64,
}

pub fn times(pid: u32) -> Option<ProcessTimes> {
    let fields = quorate_pg_files::process::stat_fields(pid)?;
    let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
    let ms = |at| Some((number(at)? + number(at + 1)?) * MS_PER_TICK);
    Some(ProcessTimes { parent: number(1)?.try_into().ok()?, cpu_ms: ms(11)?, children_cpu_ms: ms(13)? })
}

/// The children of a process with one thread.
pub fn children(pid: u32) -> Vec<u32> {
    if let Ok(text) = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")) {
        return text.split_whitespace().filter_map(|child| child.parse().ok()).collect();
    }
    // Not every kernel has that file.
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    all.filter(|other| times(*other).is_some_and(|times| times.parent == pid)).collect()
}

/// The processor time of a process and of all children that it has or had. Blocking.
pub fn family_cpu_ms(pid: u32) -> Option<u64> {
    let own = times(pid)?;
    let children = children(pid).into_iter().filter_map(times).map(|child| child.cpu_ms);
    Some(own.cpu_ms + own.children_cpu_ms + children.sum::<u64>())
}

/// Blocking. It pauses between bursts, because with the daemon's weight it would keep a processor from quiet tenants for
/// milliseconds. Processes that have ended are left out.
pub fn measure_all(pids: &[u32], measure: impl Fn(u32) -> Option<u64>) -> BTreeMap<u32, u64> {
    let mut measured = BTreeMap::new();
    for (at, burst) in pids.chunks(BURST).enumerate() {
        if at > 0 {
            std::thread::sleep(BURST_PAUSE);
        }
        measured.extend(burst.iter().filter_map(|pid| Some((*pid, measure(*pid)?))));
    }
    measured
}

/// Resident memory that is neither shared nor a file's.
pub fn private_bytes(pid: u32) -> Option<u64> {
    kilobytes(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "RssAnon:")
}

/// The bytes in a line such as `MemTotal:   123 kB`.
pub fn kilobytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// The address space that `RLIMIT_DATA` counts.
pub fn data_bytes(pid: u32) -> Option<u64> {
    kilobytes(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?, "VmData:")
}

/// Makes a backend's allocations fail with a plain `out of memory`, where a cgroup's limit would kill it and the instance
/// with it. They fail only a reserve beyond `bytes`, or beyond what it has: aborting a large transaction takes memory too,
/// and PostgreSQL panics without it. The caller must stop a backend that grows into the reserve.
pub fn limit_memory(pid: u32, bytes: Option<u64>) -> io::Result<()> {
    let owner = fs::metadata(format!("/proc/{pid}"))?;
    let bytes = bytes.map(|bytes| bytes.max(data_bytes(pid).unwrap_or(0)) + LEAST_RESERVE.max(bytes / 4));
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    // Backends inherit this process's limits.
    let Rlimit { current, maximum } = rustix::process::getrlimit(Resource::Data);
    let limit = Rlimit { current: bytes.into_iter().chain(current).min(), maximum };
    let set = || rustix::process::prlimit(Some(pid), Resource::Data, limit).map(drop);
    let (uid, gid) = (rustix::process::getuid(), rustix::process::getgid());
    if owner.uid() == uid.as_raw() {
        return Ok(set()?);
    }
    // Without CAP_SYS_RESOURCE the kernel wants the caller's real ids to be the target's. Only this thread takes them, and
    // its effective ids, by which everything else is checked, stay.
    let take = |uid, gid| {
        rustix::thread::set_thread_res_gid(gid, rustix::process::getegid(), rustix::process::getegid())?;
        rustix::thread::set_thread_res_uid(uid, rustix::process::geteuid(), rustix::process::geteuid())
    };
    let outcome = take(Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid())).and_then(|()| set());
    take(uid, gid)?;
    Ok(outcome?)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    #[test]
    fn another_users_process_is_limited_and_released() {
        const NOBODY: u32 = 65_534;
        let mut command = Command::new("cat");
        if rustix::process::geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // Once it echoes, it has finished its start.
        io::Write::write_all(child.stdin.as_mut().unwrap(), b"x").unwrap();
        io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let (pid, uid) = (child.id(), rustix::process::getuid());
        let limit_after = |bytes| {
            limit_memory(pid, bytes).unwrap();
            let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
            let line = limits.lines().find_map(|line| line.strip_prefix("Max data size")).unwrap();
            line.split_whitespace().next().unwrap().to_owned()
        };
        assert_eq!(limit_after(Some(32 << 20)), "67108864");
        assert_ne!(limit_after(None), "67108864");
        assert_eq!(rustix::process::getuid(), uid);
        assert_eq!(times(pid).unwrap().parent, std::process::id());
        assert!(private_bytes(pid).unwrap() > 0);
        child.wait().unwrap();
    }
}
