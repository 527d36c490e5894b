//! Runs a command to its end, within a limit.

use anyhow::{Context, ensure};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

pub const COMMAND_LIMIT: Duration = Duration::from_secs(180);

#[derive(Debug)]
pub struct ShellOutcome {
    /// None after a signal.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
    what: String,
}

impl ShellOutcome {
    pub async fn of(what: &str, command: &mut Command, limit: Duration) -> anyhow::Result<ShellOutcome> {
        let output = tokio::time::timeout(limit, command.stdin(Stdio::null()).kill_on_drop(true).output())
            .await
            .with_context(|| format!("{what}: no end within {limit:?}"))?
            .with_context(|| what.to_owned())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
        Ok(ShellOutcome {
            code: output.status.code(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
            what: what.to_owned(),
        })
    }

    /// Both streams, as a terminal shows them.
    pub fn shown(&self) -> String {
        format!("{}\n{}", self.stderr, self.stdout).trim().to_owned()
    }

    pub fn succeeded(self) -> anyhow::Result<ShellOutcome> {
        ensure!(self.code == Some(0), "{} ended with {:?}:\n{}", self.what, self.code, self.shown());
        Ok(self)
    }
}

/// Runs a command outside the machines, and returns the output of a success.
pub async fn on_host(command: &mut Command) -> anyhow::Result<String> {
    let what = format!("{:?}", command.as_std());
    Ok(ShellOutcome::of(&what, command, COMMAND_LIMIT).await?.succeeded()?.stdout)
}
