//! Runs Docker's command line, and reads the state of a container.

use crate::{binaries, wait};
use anyhow::{Context, ensure};
use futures::future::try_join_all;
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Longer than the compose file's `stop_grace_period`.
pub const COMMAND_LIMIT: Duration = Duration::from_secs(180);
/// 128 + SIGKILL.
const KILLED: &str = "137";

/// Why containers cannot be tested on this machine, if so.
pub fn obstacle() -> Option<&'static str> {
    let works = |program: &str, arguments: &[&str]| {
        let output = std::process::Command::new(program).args(arguments).output();
        output.is_ok_and(|output| output.status.success())
    };
    if !works("timeout", &["60", "docker", "info"]) {
        Some("no Docker engine answers")
    } else if !binaries::is_root() && !works("sudo", &["-n", "true"]) {
        Some("making the base image and cutting networks need root, or sudo without a password")
    } else {
        None
    }
}

/// Returns the trimmed standard output of a command that must succeed.
pub async fn output(command: &mut Command, limit: Duration) -> anyhow::Result<String> {
    let plain = command.as_std();
    let words: Vec<_> =
        [plain.get_program()].into_iter().chain(plain.get_args()).map(|w| w.to_string_lossy()).collect();
    let line = words.join(" ");
    let ended = tokio::time::timeout(limit, command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let ended = ended.with_context(|| format!("{line}: no end within {limit:?}"))?.context(line.clone())?;
    let (stdout, stderr) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    ensure!(ended.status.success(), "{line}: {}\n{stdout}{stderr}", ended.status);
    Ok(stdout.trim().to_owned())
}

pub async fn docker(arguments: &[&str]) -> anyhow::Result<String> {
    output(Command::new("docker").args(arguments), COMMAND_LIMIT).await
}

/// Runs one command, such as `unpause`, for all these containers.
pub async fn each(command: &str, containers: &[ContainerState]) -> anyhow::Result<String> {
    docker(&Vec::from_iter([command].into_iter().chain(containers.iter().map(|of| of.id.as_str())))).await
}

pub async fn pause(containers: &[ContainerState]) -> anyhow::Result<()> {
    let one = async |id: &str| until_frozen(async || docker(&["pause", id]).await).await;
    try_join_all(containers.iter().map(|container| one(&container.id))).await.map(drop)
}

/// With cgroup v1, runc waits only briefly for a busy container to freeze. It then thaws it and fails.
async fn until_frozen(mut pause: impl AsyncFnMut() -> anyhow::Result<String>) -> anyhow::Result<String> {
    let attempt = async || match pause().await {
        Err(error) if error.to_string().contains("unable to freeze") => Err(error),
        ended => Ok(Ok::<_, ()>(ended)),
    };
    wait::until("a frozen container", COMMAND_LIMIT, attempt).await?
}

pub async fn kill(containers: &[ContainerState]) -> anyhow::Result<()> {
    each("kill", containers).await?;
    let codes = each("wait", containers).await?;
    ensure!(codes.lines().all(|code| code == KILLED), "the exit codes are {codes:?}");
    Ok(())
}

/// A container's log, both streams together. `tail` is a number of lines, or `all`.
pub async fn log(container: &str, tail: &str) -> anyhow::Result<String> {
    let script = r#"exec docker logs --tail "$1" "$0" 2>&1"#;
    output(Command::new("sh").args(["-c", script, container, tail]), COMMAND_LIMIT).await
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerState {
    pub id: String,
    /// The compose file's service, which is also the node's name.
    pub node: String,
    /// `running`, `paused`, `exited` and so on.
    pub status: String,
    /// The health check's verdict.
    pub health: String,
    pub exit_code: i64,
    pub pid: i64,
    pub started_at: String,
    /// By the restart policy, since the last start by a command.
    pub restarts: i64,
    /// Empty unless it runs.
    pub address: String,
}

pub async fn inspect(containers: &[&str]) -> anyhow::Result<Vec<ContainerState>> {
    if containers.is_empty() {
        return Ok(Vec::new());
    }
    let listed = docker(&[&["container", "inspect"], containers].concat()).await?;
    Ok(serde_json::from_str::<Vec<Value>>(&listed)?.iter().map(state).collect())
}

fn state(container: &Value) -> ContainerState {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let number = |value: &Value| value.as_i64().unwrap_or_default();
    let state = &container["State"];
    let network = container["NetworkSettings"]["Networks"].as_object().and_then(|all| all.values().next());
    ContainerState {
        id: text(&container["Id"]),
        node: text(&container["Config"]["Labels"]["com.docker.compose.service"]),
        status: text(&state["Status"]),
        health: text(&state["Health"]["Status"]),
        exit_code: number(&state["ExitCode"]),
        pid: number(&state["Pid"]),
        started_at: text(&state["StartedAt"]),
        restarts: number(&container["RestartCount"]),
        address: network.map(|network| text(&network["IPAddress"])).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pause_outwaits_a_busy_container_and_no_other_error() {
        let after = async |message: &'static str| {
            let mut replies = vec![Ok(String::new()), Err(anyhow::anyhow!(message))];
            until_frozen(async || replies.pop().unwrap()).await
        };
        assert!(after("OCI runtime pause failed: unable to freeze: unknown").await.is_ok());
        assert!(after("Container 1bc5 is not running").await.is_err());
    }
}
