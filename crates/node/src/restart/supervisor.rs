//! What a daemon becomes at its first ordered restart: the parent of the daemons that follow.
//!
//! It keeps the process id, so no service manager sees a restart. It holds the last good program open, so the way back
//! needs no file, no other node, and nothing of the program on trial.

use super::link::{self, STATE_VARIABLE, SupervisorRequest};
use super::order::TrialState;
use super::program;
use anyhow::Context;
use rustix::process::{Pid, Signal};
use sd_notify::NotifyState;
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{Instant, sleep_until};

/// Makes `quorate node` a supervisor. The value is the length of the first trial, in seconds.
const TRIAL_VARIABLE: &str = "QUORATE_SUPERVISE";
/// As long as the unit allows for a stop.
const STOP_LIMIT: Duration = Duration::from_secs(90);

/// Runs the same program afresh, which ends every thread and closes every port of the node. Returns only on failure.
pub(super) fn take_over(seconds: u32) -> anyhow::Error {
    crate::telemetry::flush();
    let error = program::again(Path::new(program::RUNNING)).env(TRIAL_VARIABLE, seconds.to_string()).exec();
    anyhow::Error::new(error).context("the supervisor cannot be started")
}

/// The length of the first trial, if this process is to be a supervisor.
pub fn first_trial() -> Option<u32> {
    std::env::var(TRIAL_VARIABLE).ok()?.parse().ok()
}

/// Returns when a daemon has ended that is not to be followed by another. Call it on the main thread.
pub async fn run(seconds: u32) -> anyhow::Result<ExitStatus> {
    program::restore_name();
    let mut supervisor = TrialSupervisor {
        kept: File::open(program::RUNNING)?,
        terminate: signal(SignalKind::terminate())?,
        interrupt: signal(SignalKind::interrupt())?,
        is_stopping: false,
    };
    let mut launch = Launch::Trial(seconds);
    loop {
        launch = match (supervisor.watch(&launch).await, launch) {
            (Ok((_, Some(next))), _) if !supervisor.is_stopping => next,
            (Err(error), Launch::Trial(_)) if !supervisor.is_stopping => Launch::Back(format!("{error:#}")),
            (ended, _) => return Ok(ended?.0),
        };
    }
}

enum Launch {
    /// The installed program, for this many seconds.
    Trial(u32),
    /// The kept program, for this reason.
    Back(String),
}

struct TrialSupervisor {
    kept: File,
    terminate: unix::Signal,
    interrupt: unix::Signal,
    is_stopping: bool,
}

impl TrialSupervisor {
    /// Runs one daemon to its end, and returns what follows it.
    async fn watch(&mut self, launch: &Launch) -> anyhow::Result<(ExitStatus, Option<Launch>)> {
        let (path, state, mut trial) = match launch {
            Launch::Trial(seconds) => {
                (program::installed()?, TrialState::OnTrial, Some(Duration::from_secs((*seconds).into())))
            }
            Launch::Back(why) => {
                tracing::warn!(
                    "going back to the former program: {why}; hint: install that one again, because the next start \
                     of the service runs what is installed"
                );
                let kept = PathBuf::from(format!("/proc/self/fd/{}", self.kept.as_raw_fd()));
                (kept, TrialState::WentBack { why: why.clone() }, None)
            }
        };
        let (ours, theirs) = UnixStream::pair()?;
        let mut lines = link::lines(ours)?;
        let mut child =
            spawn(&path, &state, theirs).with_context(|| format!("{} does not start", path.display()))?;
        let mut deadline = trial.map(|length| Instant::now() + length);
        let (mut next, mut is_linked) = (None, true);
        loop {
            let mut go_back = None;
            tokio::select! {
                status = child.wait() => {
                    let status = status?;
                    let failed = trial.map(|_| Launch::Back(format!("the program on trial ended ({status})")));
                    return Ok((status, next.or(failed)));
                }
                _ = self.terminate.recv() => self.pass_on(&child, Signal::TERM),
                _ = self.interrupt.recv() => self.pass_on(&child, Signal::INT),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => match trial {
                    Some(length) => go_back = Some(format!("the trial was not confirmed for {} s", length.as_secs())),
                    None => {
                        send(&child, Signal::KILL);
                        deadline = None;
                    }
                },
                line = lines.next_line(), if is_linked => {
                    let Ok(Some(line)) = line else {
                        is_linked = false;
                        continue;
                    };
                    let mut is_granted = true;
                    match (serde_json::from_str(&line), trial) {
                        (Ok(SupervisorRequest::Status(status)), _) => {
                            let _ = sd_notify::notify(&[NotifyState::Status(&status)]);
                        }
                        (Ok(SupervisorRequest::Try { seconds }), None) if next.is_none() => {
                            (next, deadline) = (Some(Launch::Trial(seconds)), Some(Instant::now() + STOP_LIMIT));
                        }
                        (Ok(SupervisorRequest::Extend), Some(length)) => deadline = Some(Instant::now() + length),
                        (Ok(SupervisorRequest::GoBack), Some(_)) => go_back = Some("it was ordered to".to_owned()),
                        (Ok(SupervisorRequest::Keep), Some(_)) if self.keep(&child) => (trial, deadline) = (None, None),
                        (Ok(SupervisorRequest::Keep), None) if next.is_none() && matches!(launch, Launch::Trial(_)) => {}
                        _ => is_granted = false,
                    }
                    // The daemon may have ended.
                    let _ = link::send(&mut lines, &link::answer(&line, is_granted)).await;
                }
            }
            if let Some(why) = go_back {
                send(&child, Signal::TERM);
                (trial, next, deadline) = (None, Some(Launch::Back(why)), Some(Instant::now() + STOP_LIMIT));
            }
        }
    }

    fn pass_on(&mut self, child: &Child, signal: Signal) {
        self.is_stopping = true;
        send(child, signal);
    }

    /// Makes the daemon's program the one that a later trial goes back to.
    fn keep(&mut self, child: &Child) -> bool {
        let program = child.id().and_then(|pid| File::open(format!("/proc/{pid}/exe")).ok());
        program.map(|program| self.kept = program).is_some()
    }
}

fn spawn(path: &Path, state: &TrialState, link: UnixStream) -> anyhow::Result<Child> {
    let mut command = Command::from(program::again(path));
    command.env_remove(TRIAL_VARIABLE).env_remove("NOTIFY_SOCKET");
    command.env(STATE_VARIABLE, serde_json::to_string(state)?).stdin(OwnedFd::from(link));
    // In a group of its own, so that it gets a terminal's Ctrl-C only once.
    command.process_group(0).kill_on_drop(true);
    // SAFETY: only one system call runs between fork and exec. Whoever kills the supervisor means the daemon.
    unsafe {
        command.pre_exec(|| Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?));
    }
    Ok(command.spawn()?)
}

fn send(child: &Child, signal: Signal) {
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
        let _ = rustix::process::kill_process(pid, signal);
    }
}
