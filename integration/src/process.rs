//! Finds and signals processes, and verifies the effect in /proc.

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long a signal may take to show in /proc.
const EFFECT_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OsProcess {
    pub pid: u32,
    pub parent: u32,
    /// R, S, D, T, Z, …
    pub state: char,
    /// Start time in ticks since boot. It distinguishes processes with a reused pid.
    pub started: u64,
    pub command: String,
    pub directory: Option<PathBuf>,
}

impl OsProcess {
    pub fn of(pid: u32) -> Option<OsProcess> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (parent, state, started) = parse_stat(&stat)?;
        let state = if is_living(state) { state } else { state_of_living_thread(pid).unwrap_or(state) };
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command).replace('\0', " ").trim_end().to_owned();
        let directory = std::fs::read_link(format!("/proc/{pid}/cwd")).ok();
        Some(OsProcess { pid, parent, state, started, command, directory })
    }

    /// False for a zombie.
    pub fn is_alive(&self) -> bool {
        is_living(self.state)
    }

    /// Standard streams do not count, because an instance's log is a socket too.
    pub fn has_socket(&self) -> bool {
        let descriptors = std::fs::read_dir(format!("/proc/{}/fd", self.pid)).into_iter().flatten().flatten();
        let own = descriptors
            .filter(|descriptor| !matches!(descriptor.file_name().to_str(), Some("0" | "1" | "2")));
        let mut targets = own.filter_map(|descriptor| std::fs::read_link(descriptor.path()).ok());
        targets.any(|target| target.to_string_lossy().starts_with("socket:"))
    }

    /// SIGKILL stays among the pending signals until the process is gone.
    fn is_killed(&self) -> bool {
        let Ok(status) = std::fs::read_to_string(format!("/proc/{}/status", self.pid)) else { return true };
        let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
        let pending = pending.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        pending.is_some_and(|mask| mask & (1 << (Signal::KILL.as_raw() - 1)) != 0) || self.now().is_none()
    }

    fn now(&self) -> Option<OsProcess> {
        OsProcess::of(self.pid).filter(|p| p.started == self.started && p.is_alive())
    }
}

fn is_living(state: char) -> bool {
    !matches!(state, 'Z' | 'X')
}

/// The main thread of a killed process can be a zombie while another thread still holds its ports and locks.
fn state_of_living_thread(pid: u32) -> Option<char> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
    let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.filter_map(|stat| parse_stat(&stat)).map(|(_, state, _)| state).find(|state| is_living(*state))
}

/// Fields 3 (state), 4 (parent) and 22 (start time); the name in field 2 may hold spaces and parentheses.
fn parse_stat(stat: &str) -> Option<(u32, char, u64)> {
    let mut fields = stat[stat.rfind(')')? + 1..].split_ascii_whitespace();
    let state = fields.next()?.chars().next()?;
    let parent = fields.next()?.parse().ok()?;
    let started = fields.nth(17)?.parse().ok()?;
    Some((parent, state, started))
}

/// Live processes whose working directory or arguments lie under `directory`.
pub fn under(directory: &Path) -> Vec<OsProcess> {
    let me = std::process::id();
    let name = directory.to_string_lossy().into_owned();
    all()
        .into_iter()
        .filter(|p| p.pid != me && p.is_alive())
        .filter(|p| {
            p.directory.as_ref().is_some_and(|d| d.starts_with(directory)) || names(&p.command, &name)
        })
        .collect()
}

/// Whether a command line names the directory itself or something in it, not merely a longer name.
fn names(command: &str, directory: &str) -> bool {
    command.match_indices(directory).any(|(at, _)| {
        matches!(command[at + directory.len()..].chars().next(), None | Some('/' | ' ' | '\'' | '"'))
    })
}

/// Living processes whose working directory is exactly this: those of one PostgreSQL instance.
pub fn of_instance(data_directory: &Path) -> Vec<OsProcess> {
    all().into_iter().filter(|p| p.is_alive() && p.directory.as_deref() == Some(data_directory)).collect()
}

pub fn all() -> Vec<OsProcess> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|e| OsProcess::of(e.file_name().to_str()?.parse().ok()?)).collect()
}

/// The processor time that these processes have used so far, in all their threads.
pub fn cpu_time(pids: &[u32]) -> anyhow::Result<Duration> {
    pids.iter().map(|pid| sum_times(*pid, 2)).sum()
}

/// Also that of the children which they have reaped. So a process that exits still counts if its parent does.
pub fn cpu_time_with_children(processes: &[OsProcess]) -> Duration {
    processes.iter().filter_map(|process| sum_times(process.pid, 4).ok()).sum()
}

/// Adds `count` of the fields 14 to 17 in proc(5): user and system time, and the same of reaped children.
fn sum_times(pid: u32, count: usize) -> anyhow::Result<Duration> {
    // `USER_HZ` is 100 on all supported architectures.
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The second field is the name in parentheses.
    let fields = stat.rsplit_once(')').context("a malformed stat")?.1.split_ascii_whitespace();
    Ok(TICK * fields.skip(11).take(count).map(str::parse::<u32>).sum::<Result<u32, _>>()?)
}

/// How often each living thread of these processes has slept, and so been woken.
pub fn wake_ups(pids: &[u32]) -> anyhow::Result<BTreeMap<PathBuf, u64>> {
    let mut by_thread = BTreeMap::new();
    for pid in pids {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = thread?.path();
            let Ok(status) = std::fs::read_to_string(thread.join("status")) else { continue };
            let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
            by_thread.insert(thread, count.context("a malformed status")?.trim().parse()?);
        }
    }
    Ok(by_thread)
}

pub fn signal(pid: u32, signal: Signal) -> anyhow::Result<()> {
    let target = i32::try_from(pid).ok().and_then(Pid::from_raw).context("not a pid")?;
    rustix::process::kill_process(target, signal).with_context(|| format!("{signal:?} to {pid}"))
}

/// Sends SIGKILL and waits until all are dead.
pub fn kill(victims: &[OsProcess]) -> anyhow::Result<()> {
    for victim in victims {
        if victim.now().is_some() {
            // The process may exit before the signal.
            let _ = signal(victim.pid, Signal::KILL);
        }
    }
    wait_all(victims, "killed", |now| now.is_none())
}

/// Sends SIGSTOP and waits until all are stopped.
pub fn stop(victims: &[OsProcess]) -> anyhow::Result<()> {
    for victim in victims {
        let _ = signal(victim.pid, Signal::STOP);
    }
    wait_all(victims, "stopped", |now| now.is_none_or(|p| matches!(p.state, 'T' | 't')))
}

/// Sends SIGCONT and waits until none is stopped.
pub fn resume(victims: &[OsProcess]) -> anyhow::Result<()> {
    for victim in victims {
        let _ = signal(victim.pid, Signal::CONT);
    }
    wait_all(victims, "continued", |now| now.is_none_or(|p| !matches!(p.state, 'T' | 't')))
}

/// Those of `processes` that live and are not stopped: empty while a pause lasts.
pub fn not_stopped(processes: &[OsProcess]) -> Vec<OsProcess> {
    processes.iter().filter_map(OsProcess::now).filter(|p| !matches!(p.state, 'T' | 't')).collect()
}

/// Those of the `stopped` processes that run their program again. A killed one also wakes, but only to exit.
pub fn resumed(stopped: &[OsProcess]) -> Vec<OsProcess> {
    not_stopped(stopped).into_iter().filter(|p| !p.is_killed()).collect()
}

/// Those of `processes` that still live.
pub fn living(processes: &[OsProcess]) -> Vec<OsProcess> {
    processes.iter().filter_map(OsProcess::now).collect()
}

fn wait_all(
    victims: &[OsProcess],
    what: &str,
    reached: impl Fn(Option<&OsProcess>) -> bool,
) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let left: Vec<String> = victims
            .iter()
            .filter_map(|v| {
                let now = v.now();
                (!reached(now.as_ref())).then(|| format!("{} ({}) {}", v.pid, v.state, v.command))
            })
            .collect();
        if left.is_empty() {
            return Ok(());
        }
        if started.elapsed() > EFFECT_LIMIT {
            bail!("not {what} after {EFFECT_LIMIT:?}: {}", left.join("; "));
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::process::{Command, Stdio};

    #[test]
    fn reads_a_name_with_parentheses() {
        let stat = "42 (a) b) S 7 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 99 0";
        assert_eq!(parse_stat(stat), Some((7, 'S', 99)));
    }

    #[test]
    fn a_longer_name_is_another_directory() {
        assert!(names("quorate node --config /tmp/q-1/n1/node.toml", "/tmp/q-1"));
        assert!(names("quorate demo --dir /tmp/q-1 --nodes 4", "/tmp/q-1"));
        assert!(!names("quorate demo --dir /tmp/q-12", "/tmp/q-1"));
    }

    #[test]
    fn a_log_is_no_connection() {
        let (log, _reader) = std::os::unix::net::UnixStream::pair().unwrap();
        for (script, has_socket) in [("echo; read line", false), ("exec 3>&2; echo; read line", true)] {
            let mut command = Command::new("sh");
            command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child =
                command.stderr(std::os::fd::OwnedFd::from(log.try_clone().unwrap())).spawn().unwrap();
            child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            let found = OsProcess::of(child.id()).unwrap().has_socket();
            child.wait().unwrap();
            assert_eq!(found, has_socket, "{script}");
        }
    }

    #[test]
    fn stops_continues_and_kills_with_proof() {
        let directory = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep").arg("60").current_dir(directory.path()).spawn().unwrap();
        let found = under(directory.path());
        assert_eq!(found.len(), 1);
        // The state may differ between two scans.
        let pids = |found: &[OsProcess]| found.iter().map(|p| p.pid).collect::<Vec<_>>();
        assert_eq!(pids(&found), pids(&of_instance(&std::fs::canonicalize(directory.path()).unwrap())));
        stop(&found).unwrap();
        assert!(not_stopped(&found).is_empty());
        resume(&found).unwrap();
        assert_eq!(not_stopped(&found).len(), 1);
        assert_eq!(resumed(&found).len(), 1);
        kill(&found).unwrap();
        assert!(living(&found).is_empty());
        child.wait().unwrap();
    }

    #[test]
    fn a_process_lives_until_its_last_thread_ends() {
        const END_MAIN_THREAD: &str = "import ctypes, threading, time; \
            threading.Thread(target=time.sleep, args=[60]).start(); ctypes.CDLL(None).pthread_exit(None)";
        let mut child = Command::new("python3").args(["-c", END_MAIN_THREAD]).spawn().unwrap();
        while !std::fs::read_to_string(format!("/proc/{}/stat", child.id())).unwrap().contains(") Z ") {
            std::thread::sleep(Duration::from_millis(10));
        }
        let was_alive = OsProcess::of(child.id()).unwrap().is_alive();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(was_alive);
    }

    #[test]
    fn a_stopped_process_that_is_killed_has_not_resumed() {
        let catches_the_exit = |_| {
            // Freeing a full buffer makes the exit long enough to observe.
            let arguments = ["if=/dev/zero", "bs=256M", "count=1"];
            let mut child = Command::new("dd").args(arguments).stdout(Stdio::piped()).spawn().unwrap();
            child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            let victims = [OsProcess::of(child.id()).unwrap()];
            stop(&victims).unwrap();
            child.kill().unwrap();
            let mut checks = 0;
            while !not_stopped(&victims).is_empty() {
                assert_eq!(resumed(&victims), []);
                checks += 1;
            }
            child.wait().unwrap();
            checks > 1
        };
        assert!((0..100).any(catches_the_exit), "no check fell into an exit");
    }
}
