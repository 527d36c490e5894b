//! Finds and runs PostgreSQL's client programs.

use super::connection::ProgramRelay;
use super::login::ServerLogin;
use super::unprivileged;
use crate::cli::output::{age, printable, say};
use crate::cli::progress;
use crate::failure::hinted;
use anyhow::{Context, anyhow};
use clap::Args;
use futures::StreamExt;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// Of a program's complaints, so many lines are kept.
const ERROR_LINES: usize = 12;
/// Between lines of progress, where there is no terminal for a bar.
const LINE_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Args)]
pub struct ProgramArgs {
    /// The directory of pg_dump, pg_dumpall and pg_restore. Default: that of a fitting version that is installed.
    #[arg(long, env = "QUORATE_PG_BIN", value_name = "DIR")]
    pg_bin: Option<PathBuf>,
}

/// The client programs of one major version.
pub struct ClientPrograms {
    pub major: u32,
    directory: PathBuf,
}

/// What a running program reports.
pub enum ProgramEvent<'a> {
    Output(&'a str),
    /// A line of its standard error.
    Message(&'a str),
    Second,
}

impl ProgramArgs {
    /// The newest of those versions.
    pub fn find(&self, majors: RangeInclusive<u32>) -> anyhow::Result<ClientPrograms> {
        let mut directories = Vec::from_iter(self.pg_bin.iter().flat_map(std::env::split_paths));
        if directories.is_empty() {
            directories.extend(std::env::var_os("PATH").iter().flat_map(std::env::split_paths));
            directories.extend(quorate_reconfig_agent::instance::package_directories());
        }
        let found =
            BTreeMap::from_iter(directories.into_iter().filter_map(|path| Some((major_in(&path)?, path))));
        let fitting = found.into_iter().rfind(|(major, _)| majors.contains(major));
        fitting.map(|(major, directory)| ClientPrograms { major, directory }).ok_or_else(|| {
            let wanted = match majors.into_inner() {
                (_, u32::MAX) => String::new(),
                (low, high) if low == high => format!(" {low}"),
                (low, high) => format!(" {low} to {high}"),
            };
            hinted(format!("the client programs of PostgreSQL{wanted} were not found"), "install them, on Debian as \
                 postgresql-client-VERSION, or name their directory with --pg-bin. They do not run as root, so all users \
                 must be able to run them"
            )
        })
    }
}

fn major_in(directory: &Path) -> Option<u32> {
    let output = unprivileged::command(&directory.join("pg_dump")).ok()?.arg("--version").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.split(|letter: char| !letter.is_ascii_digit()).find(|digits| !digits.is_empty())?.parse().ok()
}

/// A program that is given up can still end its workers.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id().and_then(|pid| Pid::from_raw(pid as i32)) {
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

fn lines(pipe: impl AsyncRead + Unpin) -> impl futures::Stream<Item = Vec<u8>> {
    futures::stream::unfold(BufReader::new(pipe).split(b'\n'), async |mut lines| {
        Some((lines.next_segment().await.ok()??, lines))
    })
}

/// Whether a line of `--verbose` is more than progress.
fn is_complaint(line: &str) -> bool {
    let said = line.strip_prefix("pg_").and_then(|line| line.split_once(": ")).map(|(_, said)| said);
    // PostgreSQL's errors quote the statement.
    !line.contains("SCRAM-SHA-256$")
        && !line.to_lowercase().contains("password '")
        && said.is_none_or(|said| {
            ["error", "detail", "hint", "from TOC"].iter().any(|word| said.starts_with(word))
        })
}

/// Runs a program to its end. Its error is what the program has complained of.
pub async fn run(mut command: Command, mut report: impl FnMut(ProgramEvent<'_>)) -> anyhow::Result<()> {
    let program = Path::new(command.as_std().get_program()).display().to_string();
    let started = command.stderr(Stdio::piped()).spawn();
    let mut running = Running(started.with_context(|| program.clone())?);
    let stdout = running.0.stdout.take();
    let stderr = running.0.stderr.take().context("no pipe")?;
    let mut complaints = VecDeque::new();
    let output = futures::stream::iter(stdout).flat_map(lines).map(|line| (true, line));
    let messages = lines(stderr).map(|line| (false, line));
    let mut both = std::pin::pin!(futures::stream::select(output, messages));
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    loop {
        let (is_output, line) = tokio::select! {
            _ = seconds.tick() => { report(ProgramEvent::Second); continue }
            line = both.next() => match line { Some(line) => line, None => break },
        };
        let line = String::from_utf8_lossy(&line);
        report(if is_output { ProgramEvent::Output(&line) } else { ProgramEvent::Message(&line) });
        if !is_output && is_complaint(&line) && !line.trim().is_empty() {
            complaints.push_back(printable(line.trim_end()));
            complaints.drain(..complaints.len().saturating_sub(ERROR_LINES));
        }
    }
    match running.0.wait().await? {
        status if status.success() => Ok(()),
        status if complaints.is_empty() => Err(anyhow!("{program} has ended with {status}")),
        _ => Err(anyhow!(Vec::from(complaints).join("\n"))),
    }
}

/// Like [`run`], for a program that connects to a server.
pub async fn run_connected(
    mut command: Command,
    login: &ServerLogin,
    report: impl FnMut(ProgramEvent<'_>),
) -> anyhow::Result<()> {
    let relay = ProgramRelay::for_program(&mut command, login.settings()?).await?;
    tokio::select! {
        outcome = run(command, report) => outcome,
        error = relay.serve() => Err(error).context("a program's connection cannot be accepted"),
    }
}

impl ClientPrograms {
    pub fn command(&self, program: &str) -> anyhow::Result<Command> {
        let mut command = Command::from(unprivileged::command(&self.directory.join(program))?);
        command.stdout(Stdio::piped());
        Ok(command)
    }
}

/// A long step, as a bar on a terminal, and elsewhere as a line from time to time.
pub struct LongStep {
    name: String,
    began: Instant,
    said: Instant,
}

impl LongStep {
    pub fn begin(name: String) -> LongStep {
        say(&name);
        LongStep { name, began: Instant::now(), said: Instant::now() }
    }

    /// Shows the step each second until the work has ended.
    pub async fn during<T>(&mut self, left: usize, detail: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            self.show(left, detail);
            if let Ok(outcome) = tokio::time::timeout(Duration::from_secs(1), &mut work).await {
                return outcome;
            }
        }
    }

    pub fn show(&mut self, left: usize, detail: &str) {
        let doing = format!("{}{detail}", age(self.began.elapsed().as_secs()));
        if !progress::show(left, &doing) && self.said.elapsed() >= LINE_INTERVAL {
            self.said = Instant::now();
            say(&format!("{}: {left} left; {doing}", self.name));
        }
    }
}

/// Gives the work up at a signal, which ends its programs and removes its files.
pub async fn until_signal<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        biased;
        _ = interrupt.recv() => Err(anyhow!("interrupted")),
        _ = terminate.recv() => Err(anyhow!("terminated")),
        outcome = work => outcome,
    }
}
