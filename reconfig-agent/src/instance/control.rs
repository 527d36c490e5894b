//! Reads `pg_control` through `pg_controldata`. The file's layout differs between majors; the labels do not.

use super::error::InstanceError;
use super::session::within;
use super::{Inner, spawn};
use rustix::process::Signal;
use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;

const PROGRAM: &str = "pg_controldata";
const DEADLINE: Duration = Duration::from_secs(30);

/// The output of `pg_controldata`.
pub struct ControlData(String);

impl ControlData {
    /// The value behind a label such as `max_connections setting`.
    pub fn get<T: FromStr>(&self, label: &str) -> Result<T, InstanceError> {
        let value = self.0.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(':'));
        value.and_then(|value| value.trim().parse().ok()).ok_or_else(|| InstanceError::Protocol {
            what: PROGRAM,
            detail: format!("\"{label}\" is {value:?}"),
        })
    }
}

impl Inner {
    /// Works whether or not the instance runs. A read that overlaps a write of the server can fail.
    pub async fn control_data(&self) -> Result<ControlData, InstanceError> {
        let mut command = spawn::command(&self.pg.bin(PROGRAM), &self.user, Signal::KILL);
        command.arg(&self.paths.data).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let output = within(PROGRAM, DEADLINE, async {
            let finished = spawn::spawn(command).await?.wait_with_output().await;
            finished.map_err(|source| InstanceError::Spawn { program: PROGRAM.to_owned(), source })
        })
        .await?;
        let [text, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        // A wrong checksum is only a warning, printed to either stream depending on the major.
        let warning = text.lines().chain(errors.lines()).find(|line| line.contains("CRC checksum"));
        if !output.status.success() || warning.is_some() {
            let message = warning.unwrap_or(errors.trim()).to_owned();
            return Err(InstanceError::Tool { program: PROGRAM, status: output.status.to_string(), message });
        }
        Ok(ControlData(text.into_owned()))
    }
}
