//! Stops nodes that an earlier demo left running, or that were restarted by hand.

use anyhow::bail;
use quorate_node::pid_file::start_time;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

pub const STOP_LIMIT: Duration = Duration::from_secs(30);
pub const POLL: Duration = Duration::from_millis(50);

/// Whether this program runs under the pid, by whatever name it was installed.
pub fn is_quorate(pid: u32) -> bool {
    let name = |who: &str| fs::read_to_string(format!("/proc/{who}/comm")).ok();
    name(&pid.to_string()).is_some_and(|c| c.trim() == "quorate" || Some(&c) == name("self").as_ref())
}

/// Running nodes of an earlier demo, found by their pid files.
fn find_leftovers(directory: &Path) -> Vec<u32> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    entries
        .flatten()
        .flat_map(|e| [e.path().join("pid"), e.path().join("data/pid")])
        .filter_map(|path| fs::read_to_string(path).ok())
        .filter_map(|text| {
            let (pid, started) = text.trim().split_once(' ')?;
            let pid: u32 = pid.parse().ok()?;
            (start_time(pid)? == started.parse::<u64>().ok()? && is_quorate(pid)).then_some(pid)
        })
        .collect()
}

fn signal_all(pids: &[u32], signal: Signal) {
    for pid in pids.iter().filter_map(|p| Pid::from_raw(i32::try_from(*p).ok()?)) {
        let _ = kill_process(pid, signal);
    }
}

/// Kills leftover nodes and waits until they have exited.
pub fn kill_leftovers(directory: &Path) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let left = find_leftovers(directory);
        if left.is_empty() {
            return Ok(());
        }
        signal_all(&left, Signal::KILL);
        if began.elapsed() > STOP_LIMIT {
            bail!("nodes of an earlier demo do not end: {left:?}");
        }
        std::thread::sleep(POLL);
    }
}

/// Stops leftover nodes with SIGTERM, and with SIGKILL after a timeout.
pub async fn stop_leftovers(directory: &Path, progress: &impl Fn(&str)) -> anyhow::Result<()> {
    let left = find_leftovers(directory);
    if left.is_empty() {
        return Ok(());
    }
    progress(&format!("ending the nodes that still run in this directory: {}", left.len()));
    signal_all(&left, Signal::TERM);
    signal_all(&left, Signal::CONT);
    let began = Instant::now();
    while began.elapsed() < STOP_LIMIT {
        if find_leftovers(directory).is_empty() {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    kill_leftovers(directory)
}
