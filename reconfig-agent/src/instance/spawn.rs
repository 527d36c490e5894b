//! Starting programs as the instance's user.
//!
//! PostgreSQL gets SIGQUIT when the daemon dies, through the kernel (`PR_SET_PDEATHSIG`), so that no primary
//! outlives the daemon that fences it. The kernel ties that signal to the *thread* that forked: so one thread,
//! which lives as long as the process, forks them all.

use super::error::InstanceError;
use super::user::OsUser;
use quorate_tasks::{Task, begin_run, raise_thread_priority, usual_nice};
use rustix::process::{Pid, Signal};
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::OnceLock;
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

/// The environment variables that children inherit.
const ENVIRONMENT: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", "TZ"];

/// Requests that wait for the thread; a fork takes about a millisecond.
const QUEUE_LIMIT: usize = 64;

/// From the highest nice value to the lowest.
const ALL_NICE_STEPS: i32 = 39;

struct Request {
    command: Command,
    runtime: Handle,
    reply: oneshot::Sender<io::Result<Child>>,
}

/// A command as `user`, in its own process group, without the daemon's descriptors and environment, that gets
/// `on_daemon_death` when the daemon dies.
pub fn command(program: &Path, user: &OsUser, on_daemon_death: Signal) -> Command {
    let mut command = Command::new(program);
    command.env_clear().stdin(Stdio::null()).process_group(0).current_dir("/");
    for name in ENVIRONMENT {
        if let Some(value) = std::env::var_os(name) {
            command.env(name, value);
        }
    }
    command.env("LC_ALL", "C");
    // A service manager may protect the daemon from the OOM killer. Postmasters inherit that; backends give it up.
    command.env("PG_OOM_ADJUST_FILE", "/proc/self/oom_score_adj");
    if let Some((uid, gid)) = user.switch() {
        command.uid(uid).gid(gid);
    }
    let daemon = rustix::process::getpid();
    let nice = usual_nice();
    // SAFETY: between fork and exec the closure makes system calls only and touches no lock and no heap. It runs
    // after the change of user, which would have cleared the death signal.
    unsafe {
        command.pre_exec(move || {
            // A shell starts background jobs with signals ignored, and children inherit that. The death
            // signal would be lost until the program installs its handlers.
            for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM] {
                libc::signal(signal, libc::SIG_DFL);
            }
            rustix::process::set_parent_process_death_signal(Some(on_daemon_death))?;
            if rustix::process::getppid() != Some(daemon) {
                return Err(io::ErrorKind::BrokenPipe.into());
            }
            // Drops the raised priority of the thread that forks.
            let _ = rustix::process::setpriority_process(None, nice);
            // The daemon's allocator turns them off, and children inherit that.
            let _ = rustix::thread::disable_transparent_huge_pages(false);
            // Best effort: descriptors of the daemon are close-on-exec anyway.
            libc::syscall(
                libc::SYS_close_range,
                3 as libc::c_uint,
                libc::c_uint::MAX,
                libc::CLOSE_RANGE_CLOEXEC,
            );
            Ok(())
        });
    }
    command
}

/// Forks on the spawner thread. The child is killed if the caller was cancelled meanwhile.
pub async fn spawn(command: Command) -> Result<Child, InstanceError> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let failed = |source| InstanceError::Spawn { program: program.clone(), source };
    let gone = || failed(io::Error::other("the thread that starts programs is gone"));
    let (reply, answer) = oneshot::channel();
    let request = Request { command, runtime: Handle::current(), reply };
    spawner().map_err(failed)?.send(request).await.map_err(|_| gone())?;
    answer.await.map_err(|_| gone())?.map_err(failed)
}

fn spawner() -> io::Result<mpsc::Sender<Request>> {
    static SPAWNER: OnceLock<io::Result<mpsc::Sender<Request>>> = OnceLock::new();
    let made = SPAWNER.get_or_init(|| {
        let (sender, requests) = mpsc::channel::<Request>(QUEUE_LIMIT);
        // Every postmaster ends with this thread.
        let task = Task::new("instance.start_programs").woken_by("request").critical(serve(requests));
        std::thread::Builder::new()
            .name("spawner".into())
            .spawn(move || futures::executor::block_on(task.into_future()))?;
        Ok(sender)
    });
    match made {
        Ok(sender) => Ok(sender.clone()),
        Err(e) => Err(io::Error::new(e.kind(), "the thread that starts programs did not start")),
    }
}

async fn serve(mut requests: mpsc::Receiver<Request>) {
    // A fork locks the daemon's memory map. If this thread waits for a processor meanwhile, every other thread stops at
    // its next page fault, and peers take the node for lost.
    raise_thread_priority(ALL_NICE_STEPS);
    while let Some(mut request) = requests.recv().await {
        let _run = begin_run();
        let _runtime = request.runtime.enter();
        let spawned = request.command.spawn();
        if let Err(Ok(orphan)) = request.reply.send(spawned) {
            kill_group(orphan.id());
        }
    }
}

/// Ends a program and what it forked.
pub fn kill_group(pid: Option<u32>) {
    let pid = pid.and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // It may be gone already.
        let _ = rustix::process::kill_process_group(pid, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn children_do_not_inherit_ignored_signals() {
        // SAFETY: a disposition of this process, which no test needs to end by the signal.
        unsafe { libc::signal(libc::SIGQUIT, libc::SIG_IGN) };
        let user = OsUser::for_instances().unwrap();
        let mut command = command(Path::new("/bin/cat"), &user, Signal::QUIT);
        let said = command.arg("/proc/self/status").output().await.unwrap();
        let said = String::from_utf8_lossy(&said.stdout).into_owned();
        let ignored = said.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
        let ignored = u64::from_str_radix(ignored.trim(), 16).unwrap();
        assert_eq!(ignored & (1 << (libc::SIGQUIT - 1)), 0, "{ignored:x}");
    }

    #[tokio::test]
    async fn the_thread_that_forks_has_the_highest_priority_and_children_the_usual_one() {
        let highest = std::thread::spawn(|| {
            (-20..=usual_nice()).find(|nice| rustix::process::setpriority_process(None, *nice).is_ok())
        });
        let mut command = command(Path::new("nice"), &OsUser::for_instances().unwrap(), Signal::QUIT);
        command.stdout(Stdio::piped());
        let said = spawn(command).await.unwrap().wait_with_output().await.unwrap().stdout;
        assert_eq!(String::from_utf8_lossy(&said).trim(), usual_nice().to_string());

        let mut threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        let is_spawner =
            |path: &Path| std::fs::read(path.join("comm")).is_ok_and(|name| name == b"spawner\n");
        let id = threads.find(|thread| is_spawner(&thread.path())).unwrap().file_name();
        let nice = rustix::process::getpriority_process(Pid::from_raw(id.to_str().unwrap().parse().unwrap()));
        assert_eq!(nice.ok(), highest.join().unwrap());
    }

    #[tokio::test]
    async fn children_may_use_transparent_huge_pages() {
        rustix::thread::disable_transparent_huge_pages(true).unwrap();
        let mut command = command(Path::new("/bin/cat"), &OsUser::for_instances().unwrap(), Signal::QUIT);
        let status = command.arg("/proc/self/status").output().await.unwrap().stdout;
        let kernel_has_them = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        assert_eq!(String::from_utf8_lossy(&status).contains("THP_enabled:\t1"), kernel_has_them);
    }
}
