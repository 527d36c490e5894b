//! Finds and runs PostgreSQL's client programs.

use super::login::ProgramLogin;
use crate::cli::output::{age, printable, say};
use crate::cli::progress;
use anyhow::{Context, anyhow};
use clap::Args;
use futures::StreamExt;
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// Of a program's complaints, so many lines are kept.
pub const ERROR_LINES: usize = 12;
/// Between lines of progress, where there is no terminal for a bar.
const LINE_INTERVAL: Duration = Duration::from_secs(15);
/// Whatever defaults the login has. `set_config` of a computed name would end the session at a switchover.
pub const PLAIN_SESSION: &str = "SET statement_timeout = 0; SET lock_timeout = 0; SET search_path = ''; \
    SET idle_in_transaction_session_timeout = 0; SET client_min_messages = warning; \
    SELECT format('SET %I = 0', name) FROM pg_settings \
    WHERE name IN ('transaction_timeout', 'idle_session_timeout') \\gexec\n";

#[derive(Args)]
pub struct ProgramArgs {
    /// The directory of psql, pg_dump and pg_restore. Default: that of a fitting version that is installed.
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
        fitting.map(|(major, directory)| ClientPrograms { major, directory }).with_context(|| {
            let wanted = match majors.into_inner() {
                (_, u32::MAX) => String::new(),
                (low, high) if low == high => format!(" {low}"),
                (low, high) => format!(" {low} to {high}"),
            };
            format!(
                "the client programs of PostgreSQL{wanted} were not found; hint: install them, on Debian as \
                 postgresql-client-VERSION, or name their directory with --pg-bin"
            )
        })
    }
}

fn major_in(directory: &Path) -> Option<u32> {
    let output = std::process::Command::new(directory.join("pg_dump")).arg("--version").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    text.split(|letter: char| !letter.is_ascii_digit()).find(|digits| !digits.is_empty())?.parse().ok()
}

/// A program that is given up can still end its workers.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = self.0.id().and_then(|pid| Pid::from_raw(pid as i32)) {
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}

pub fn lines(pipe: impl AsyncRead + Unpin) -> impl futures::Stream<Item = Vec<u8>> {
    futures::stream::unfold(BufReader::new(pipe).split(b'\n'), async |mut lines| {
        Some((lines.next_segment().await.ok()??, lines))
    })
}

/// Whether a line of `--verbose` is more than progress.
pub fn is_complaint(line: &str) -> bool {
    let said = line.strip_prefix("pg_").and_then(|line| line.split_once(": ")).map(|(_, said)| said);
    // PostgreSQL's errors quote the statement.
    !line.contains("SCRAM-SHA-256$")
        && !line.to_lowercase().contains("password '")
        && said.is_none_or(|said| {
            ["error", "detail", "hint", "from TOC"].iter().any(|word| said.starts_with(word))
        })
}

/// Runs a program to its end. Its error is what the program has complained of.
pub async fn run(
    mut command: Command,
    input: &str,
    mut report: impl FnMut(ProgramEvent<'_>),
) -> anyhow::Result<()> {
    let program = Path::new(command.as_std().get_program()).display().to_string();
    let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut running = Running(started.with_context(|| program.clone())?);
    let Child { stdin, stdout, stderr, .. } = &mut running.0;
    let (mut stdin, (stdout, stderr)) =
        stdin.take().zip(stdout.take().zip(stderr.take())).context("no pipes")?;
    let mut complaints = VecDeque::new();
    let reading = async {
        let (output, messages) =
            (lines(stdout).map(|line| (true, line)), lines(stderr).map(|line| (false, line)));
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
    };
    // A program that stops reading says why.
    let _ = tokio::join!(async move { stdin.write_all(input.as_bytes()).await }, reading);
    match running.0.wait().await? {
        status if status.success() => Ok(()),
        status if complaints.is_empty() => Err(anyhow!("{program} has ended with {status}")),
        _ => Err(anyhow!(Vec::from(complaints).join("\n"))),
    }
}

impl ClientPrograms {
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.directory.join(program));
        // Its messages are read here, and a dump is in its database's encoding.
        command.env("LC_ALL", "C").env_remove("LANGUAGE").env_remove("PGCLIENTENCODING");
        command
    }

    pub fn psql(&self, login: &ProgramLogin) -> Command {
        let mut command = self.command("psql");
        login.give_to(&mut command, "");
        command
            .args(["-XAtq", "--set=ON_ERROR_STOP=1", "--set=SHOW_CONTEXT=never"])
            .env("PGCLIENTENCODING", "UTF8");
        command
    }

    /// Returns the rows of a script, which are JSON. Warnings are printed.
    pub async fn rows<T: DeserializeOwned>(
        &self,
        login: &ProgramLogin,
        script: &str,
        mut report: impl FnMut(usize),
    ) -> anyhow::Result<Vec<T>> {
        let mut rows = Vec::new();
        let keep = |event: ProgramEvent<'_>| match event {
            ProgramEvent::Output(line) if !line.is_empty() => rows.push(serde_json::from_str(line)),
            ProgramEvent::Message(line) => {
                line.strip_prefix("WARNING:  ").inspect(|text| say(&format!("warning: {}", printable(text))));
            }
            _ => report(rows.len()),
        };
        run(self.psql(login), &format!("{PLAIN_SESSION}{script}\n"), keep).await?;
        Ok(rows.into_iter().collect::<Result<_, _>>()?)
    }

    pub async fn row<T: DeserializeOwned>(&self, login: &ProgramLogin, query: &str) -> anyhow::Result<T> {
        self.rows(login, query, drop).await?.pop().context("a query has returned no row")
    }

    pub async fn execute(&self, login: &ProgramLogin, script: &str) -> anyhow::Result<()> {
        let script = format!("SET default_transaction_read_only = off;\n{script}");
        self.rows::<serde_json::Value>(login, &script, drop).await.map(drop)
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

    pub fn show(&mut self, left: usize, detail: &str) {
        let text = format!("{}: {left} left; {}{detail}", self.name, age(self.began.elapsed().as_secs()));
        if !progress::show(&text) && self.said.elapsed() >= LINE_INTERVAL {
            self.said = Instant::now();
            say(&text);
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proxy::sql::{Catalog, Effects, analyse};

    /// An upgrade causes a switchover itself, when it turns `logical` on.
    #[test]
    fn a_plain_session_can_move_to_another_primary() {
        let (statements, _) = PLAIN_SESSION.rsplit_once('\\').unwrap();
        let effects = analyse(statements.as_bytes(), Some(&Catalog::default())).effects;
        assert!(!effects.has(Effects::ANY_SETTING), "{effects:?}");
    }
}
