//! Runs PostgreSQL's tools, such as initdb and pg_basebackup, to completion.

use super::error::InstanceError;
use super::spawn;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// How much of the end of stderr is kept for the error.
const MESSAGE_LIMIT_BYTES: usize = 2000;

/// Kills the program and its children when the caller goes away before its end.
struct Running(Option<Child>);

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &self.0 {
            spawn::kill_group(child.id());
        }
    }
}

/// Runs a program until it ends, prints nothing for `deadline`, or the future is dropped. `on_message` sees its
/// messages as they come.
pub async fn run(
    program: &'static str,
    mut command: Command,
    deadline: Duration,
    mut on_message: impl FnMut(&str),
) -> Result<(), InstanceError> {
    command.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut running = Running(Some(spawn::spawn(command).await?));
    let Some(child) = running.0.as_mut() else { return Ok(()) };
    let messages = child.stderr.take();
    let finished = async {
        let text = match messages {
            Some(pipe) => collect(pipe, deadline, &mut on_message).await?,
            None => String::new(),
        };
        Some((timeout(deadline, child.wait()).await.ok()?, text))
    };
    let Some((status, text)) = finished.await else {
        return Err(InstanceError::Timeout { what: program, after: deadline });
    };
    running.0 = None;
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(InstanceError::Tool { program, status: status.to_string(), message: text }),
        Err(source) => Err(InstanceError::Spawn { program: program.to_owned(), source }),
    }
}

/// `None` if the pipe is silent for `deadline`.
async fn collect(
    mut pipe: impl AsyncRead + Unpin,
    deadline: Duration,
    on_message: &mut impl FnMut(&str),
) -> Option<String> {
    let mut kept = String::new();
    let mut buffer = [0u8; 1024];
    while let Ok(n @ 1..) = timeout(deadline, pipe.read(&mut buffer)).await.ok()? {
        let text = String::from_utf8_lossy(&buffer[..n]);
        on_message(&text);
        kept.push_str(&text);
        if kept.len() > 2 * MESSAGE_LIMIT_BYTES {
            kept = end_of(&kept);
        }
    }
    Some(end_of(&kept).trim().to_owned())
}

fn end_of(text: &str) -> String {
    let from = text.len().saturating_sub(MESSAGE_LIMIT_BYTES);
    let from = (from..=text.len()).find(|at| text.is_char_boundary(*at)).unwrap_or(text.len());
    text[from..].to_owned()
}
