//! What a daemon and its supervisor tell each other: a line of JSON each way, on the daemon's standard input.
//!
//! A supervisor stays until the service stops, so it may be many releases older than its daemon. Only add requests.

use super::order::TrialState;
use super::program;
use serde::{Deserialize, Serialize};
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

/// Tells a daemon that it has a supervisor. The value is its [`TrialState`].
pub const STATE_VARIABLE: &str = "QUORATE_SUPERVISED";
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
pub enum SupervisorRequest {
    /// The node has stopped, and its daemon is about to end.
    Try {
        seconds: u32,
    },
    Extend,
    Keep,
    GoBack,
    Status(String),
}

pub type LinkLines = Lines<BufReader<UnixStream>>;

pub fn lines(stream: std::os::unix::net::UnixStream) -> std::io::Result<LinkLines> {
    stream.set_nonblocking(true)?;
    Ok(BufReader::new(UnixStream::from_std(stream)?).lines())
}

/// It repeats the request, so that a late answer is not taken for that to the next one.
pub fn answer(request: &str, is_granted: bool) -> String {
    format!("[{is_granted},{request}]")
}

pub async fn send(lines: &mut LinkLines, line: &str) -> std::io::Result<()> {
    lines.get_mut().write_all(format!("{line}\n").as_bytes()).await
}

/// The daemon's end.
pub struct SupervisorLink(Mutex<LinkLines>);

impl SupervisorLink {
    pub fn inherit() -> Option<(SupervisorLink, TrialState)> {
        let state = serde_json::from_str(&std::env::var(STATE_VARIABLE).ok()?).ok()?;
        program::restore_name();
        let stream = std::io::stdin().as_fd().try_clone_to_owned().ok()?;
        Some((SupervisorLink(Mutex::new(lines(stream.into()).ok()?)), state))
    }

    /// Whether the supervisor has granted the request.
    pub async fn ask(&self, request: SupervisorRequest) -> bool {
        let asking = async {
            let (request, mut lines) = (serde_json::to_string(&request).ok()?, self.0.lock().await);
            send(&mut lines, &request).await.ok()?;
            loop {
                let line = lines.next_line().await.ok()??;
                if let Some(is_granted) = [true, false].into_iter().find(|is| line == answer(&request, *is)) {
                    return Some(is_granted);
                }
            }
        };
        tokio::time::timeout(ANSWER_LIMIT, asking).await == Ok(Some(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_lines() {
        quorate_recorded::records!("supervisor")
            .json::<SupervisorRequest>("request")
            .json::<TrialState>("state")
            .fixed("variable", STATE_VARIABLE)
            .fixed("answer", answer("\"Keep\"", true))
            .check();
    }
}
