//! A long command of `quorate` that runs beside a fault.

use super::Interruption;
use crate::containers::HEAL_LIMIT;
use crate::wait;
use anyhow::{Context, ensure};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime};
use tempfile::NamedTempFile;
use tokio::process::Command;
use tokio::task::JoinSet;

/// The exit statuses for: failed, no majority, no node reached, outcome unknown.
const ORDERLY_FAILURES: [i32; 4] = [1, 3, 4, 5];
/// A command does several things that may each take as long as a recovery.
const RUN_LIMIT: Duration = HEAL_LIMIT.saturating_mul(3);

pub struct LongCommand {
    output: NamedTempFile,
    /// Dropping it kills the command.
    exit: JoinSet<std::io::Result<(ExitStatus, SystemTime)>>,
}

impl LongCommand {
    pub fn start(mut command: Command) -> anyhow::Result<LongCommand> {
        let (output, mut exit) = (NamedTempFile::new()?, JoinSet::new());
        command.stdout(output.as_file().try_clone()?).stderr(output.as_file().try_clone()?);
        let mut child = command.stdin(Stdio::null()).kill_on_drop(true).spawn()?;
        exit.spawn(async move { Ok((child.wait().await?, SystemTime::now())) });
        Ok(LongCommand { output, exit })
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap_or_default()
    }

    /// Waits until it has printed this.
    pub async fn reach(&mut self, step: &str) -> anyhow::Result<()> {
        wait::until(&format!("the step {step:?}"), RUN_LIMIT, async || {
            let (running, said) = (self.ensure_running(), self.said());
            Ok(if running.is_err() || said.contains(step) { Ok(running) } else { Err(said) })
        })
        .await?
    }

    pub fn ensure_running(&mut self) -> anyhow::Result<()> {
        ensure!(
            self.exit.try_join_next().is_none(),
            "the command has ended before the fault:\n{}",
            self.said()
        );
        Ok(())
    }

    async fn end(&mut self) -> anyhow::Result<(ExitStatus, SystemTime)> {
        let exit = tokio::time::timeout(RUN_LIMIT, self.exit.join_next()).await;
        Ok(exit
            .ok()
            .flatten()
            .with_context(|| format!("the command does not end:\n{}", self.said()))???)
    }

    pub async fn succeed(mut self) -> anyhow::Result<()> {
        let (status, _) = self.end().await?;
        ensure!(status.success(), "{status}:\n{}", self.said());
        Ok(())
    }

    /// Waits for its end after a fault. Returns its error, if it has failed in an orderly way.
    pub async fn failure_after(mut self, interruption: &Interruption) -> anyhow::Result<Option<String>> {
        let ((status, ended), said) = (self.end().await?, self.said());
        if status.success() {
            return interruption.ensure_before(ended).map(|()| None);
        }
        let error = said.lines().rfind(|line| line.starts_with("error"));
        let error = error.filter(|_| status.code().is_some_and(|code| ORDERLY_FAILURES.contains(&code)));
        Ok(Some(
            error.with_context(|| format!("after it {}, {status}:\n{said}", interruption.told))?.to_owned(),
        ))
    }
}
