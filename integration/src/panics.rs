//! Finds panics in the daemons' logs. A panic may end only one task, which a test's steps need not notice.

use crate::logs;
use anyhow::{Context, ensure};
use std::path::Path;

/// Rust's panic hook prints this between the thread's name and the source location.
pub const MARKER: &str = "panicked at";
const SHOWN_LINES: usize = 5;

/// Fails if `log` has a panic. The error calls the log `name`.
pub fn check_text(name: &str, log: &str) -> anyhow::Result<()> {
    let panic: Vec<&str> = log.lines().skip_while(|line| !line.contains(MARKER)).take(SHOWN_LINES).collect();
    ensure!(panic.is_empty(), "{name} has a panic:\n{}", panic.join("\n"));
    Ok(())
}

/// Fails if a log below `directory` has a panic, or cannot be read. The cluster must have stopped.
pub fn check_directory(directory: &Path) -> anyhow::Result<()> {
    for path in logs::find(directory).iter().filter(|path| !path.ends_with("postgres.log")) {
        let name = path.to_string_lossy();
        let log = std::fs::read(path).with_context(|| format!("reading {name}"))?;
        check_text(&name, &String::from_utf8_lossy(&log))?;
    }
    Ok(())
}
