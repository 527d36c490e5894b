//! A long command of `quorate` that runs beside a fault.

use super::Interruption;
use crate::containers::HEAL_LIMIT;
use crate::wait;
use anyhow::{Context, ensure};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime};
use tempfile::NamedTempFile;
use tokio::process::Command;
use tokio_util::task::AbortOnDropHandle;

/// The exit statuses for: failed, no majority, no node reached, outcome unknown.
const ORDERLY_FAILURES: [i32; 4] = [1, 3, 4, 5];
/// A command does several things that may each take as long as a recovery.
const RUN_LIMIT: Duration = HEAL_LIMIT.saturating_mul(3);

pub struct LongCommand {
    output: NamedTempFile,
    /// Dropping it kills the command.
    exit: AbortOnDropHandle<std::io::Result<(ExitStatus, SystemTime)>>,
}

impl LongCommand {
    pub fn start(mut command: Command) -> anyhow::Result<LongCommand> {
        let output = NamedTempFile::new()?;
        command.stdout(output.as_file().try_clone()?).stderr(output.as_file().try_clone()?);
        let mut child = command.stdin(Stdio::null()).kill_on_drop(true).spawn()?;
        let exit = tokio::spawn(async move { Ok((child.wait().await?, SystemTime::now())) });
        Ok(LongCommand { output, exit: AbortOnDropHandle::new(exit) })
    }

    fn said(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap_or_default()
    }

    /// Waits until it has printed this.
    pub async fn reach(&self, step: &str) -> anyhow::Result<()> {
        let what = format!("the step {step:?}");
        let said = wait::until(&what, RUN_LIMIT, async || {
            let (has_ended, said) = (self.exit.is_finished(), self.said());
            Ok(if has_ended || said.contains(step) { Ok(said) } else { Err(said) })
        });
        let said = said.await?;
        ensure!(said.contains(step), "the command has ended before {step:?}:\n{said}");
        Ok(())
    }

    async fn end(&mut self) -> anyhow::Result<(ExitStatus, SystemTime)> {
        let exit = tokio::time::timeout(RUN_LIMIT, &mut self.exit).await;
        Ok(exit.with_context(|| format!("the command does not end:\n{}", self.said()))???)
    }

    pub async fn succeed(mut self) -> anyhow::Result<()> {
        let (status, _) = self.end().await?;
        ensure!(status.success(), "{status}:\n{}", self.said());
        Ok(())
    }

    /// Waits for its end after a fault. Returns its error, if it has failed in an orderly way.
    pub async fn failure_after(mut self, interruption: &Interruption<'_>) -> anyhow::Result<Option<String>> {
        let ((status, ended), said) = (self.end().await?, self.said());
        if status.success() {
            interruption.note_success(ended);
            return Ok(None);
        }
        ensure!(interruption.may_have_caused(ended), "the command had failed before the fault:\n{said}");
        let error = said.lines().rfind(|line| line.starts_with("error"));
        let error = error.filter(|_| status.code().is_some_and(|code| ORDERLY_FAILURES.contains(&code)));
        Ok(Some(
            error.with_context(|| format!("after it {}, {status}:\n{said}", interruption.told))?.to_owned(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// Runs a script beside a fault that begins after `lead`, and is verified a minute later. Returns the script's error,
    /// and whether the fault counts as late.
    async fn judge(script: &str, lead: Duration) -> anyhow::Result<(Option<String>, bool)> {
        let (began, is_late) = (SystemTime::now() + lead, Cell::new(false));
        let between = began..began + Duration::from_secs(60);
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let interruption = Interruption { between, told: String::new(), is_late: &is_late };
        Ok((LongCommand::start(command)?.failure_after(&interruption).await?, is_late.get()))
    }

    #[tokio::test]
    async fn a_command_may_fail_of_a_fault_before_that_is_verified() {
        let fails = "echo error: lost; exit 5";
        assert_eq!(judge(fails, Duration::ZERO).await.unwrap(), (Some("error: lost".to_owned()), false));
        assert_eq!(judge("true", Duration::ZERO).await.unwrap(), (None, true));
        let refusal = judge(fails, Duration::from_secs(3600)).await.unwrap_err().to_string();
        assert!(refusal.contains("before the fault"), "{refusal}");
    }
}
