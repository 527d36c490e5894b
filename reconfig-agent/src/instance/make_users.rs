//! Has more users made for logical servers, by the script that the packages ship.

use std::process::{Command, Stdio};

const SCRIPT: &str = include_str!("../../../packages/scripts/make-users");

/// Makes those that are missing of the first `count`. Blocking.
pub fn make(count: usize) -> Result<(), String> {
    let mut command = match rustix::fs::access("/etc", rustix::fs::Access::WRITE_OK) {
        Ok(()) => command("/bin/sh", &["-c", SCRIPT, "make-users", &count.to_string()]),
        // The daemon's own unit may not change the accounts.
        Err(_) => command("systemctl", &["start", &format!("quorate-users@{count}.service")]),
    };
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("{program}: {error}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    output.status.success().then_some(()).ok_or_else(|| format!("{program}: {}", said.trim()))
}

fn command(program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
    command
}
