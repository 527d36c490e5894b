//! Counts the system calls and allocations of running processes, with `perf`.
//!
//! Counting slows the processes down, so it belongs in no timed run.

use anyhow::{Context, bail, ensure};
use quorate_integration::driver;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

const SYSTEM_CALLS: &str = "raw_syscalls:sys_enter";
const C_ALLOCATORS: [&str; 3] = ["malloc", "calloc", "realloc"];
/// The daemon's Rust code calls these, and its TLS library those of C. Release 0.9 has only the aligned ones.
const MIMALLOC: [&str; 8] = [
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "mi_realloc_aligned",
    "mi_malloc",
    "mi_zalloc",
    "mi_realloc",
    "mi_wmalloc_small",
    "mi_wzalloc_small",
];
const PERF_LIMIT: Duration = Duration::from_secs(60);
/// `perf` fails if a thread ends while it attaches, and a daemon's idle threads end often.
const ATTACH_ATTEMPTS: u32 = 10;
const THREAD_HAS_ENDED: &str = "No such process";

#[derive(Clone, Copy, Debug, Serialize)]
pub struct EventCounts {
    pub system_calls: f64,
    pub allocations: f64,
}

/// Probes on the allocators of some processes. They are removed when this is dropped.
pub struct EventCounter {
    pids: Vec<u32>,
    /// The probes' group, unique on this machine.
    group: String,
}

impl EventCounter {
    /// Needs root, and daemons with their symbols.
    pub async fn new(pids: &[u32], are_daemons: bool) -> anyhow::Result<EventCounter> {
        let pid = pids.first().context("no process")?;
        let counter = EventCounter { pids: pids.to_vec(), group: format!("quorate_bench_{pid}") };
        counter.add_probes(&c_library_of(*pid)?, &C_ALLOCATORS).await?;
        if are_daemons {
            let daemon = std::fs::read_link(format!("/proc/{pid}/exe"))?;
            counter.add_probes(&daemon, &allocators_of(&daemon).await?).await?;
        }
        Ok(counter)
    }

    async fn add_probes(&self, file: &Path, functions: &[&str]) -> anyhow::Result<()> {
        let mut perf = Command::new("perf");
        perf.args(["probe", "--no-demangle", "--no-inlines", "--exec"]).arg(file);
        for function in functions {
            perf.args(["--add", &format!("{}:{function}={function}", self.group)]);
        }
        let output = driver::run(perf, "", PERF_LIMIT).await?;
        ensure!(output.success, "perf probe: {}", output.err.trim());
        Ok(())
    }

    pub async fn during<T>(&self, work: impl Future<Output = T>) -> anyhow::Result<(T, EventCounts)> {
        let perf = self.start().await?;
        let result = work.await;
        let output = perf.wait_with_output().await?;
        let report = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "perf stat: {report}");
        let system_calls = total(&report, SYSTEM_CALLS)?;
        Ok((result, EventCounts { system_calls, allocations: total(&report, &self.group)? }))
    }

    /// `perf` counts while its command runs: here from `cat`'s first echo until its input is closed.
    async fn start(&self) -> anyhow::Result<Child> {
        let pids = Vec::from_iter(self.pids.iter().map(u32::to_string)).join(",");
        let events = format!("{SYSTEM_CALLS},{}:*", self.group);
        let mut perf = Command::new("perf");
        perf.args(["stat", "--field-separator", ",", "--event", &events, "--pid", &pids, "--", "cat"]);
        perf.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        for _ in 0..ATTACH_ATTEMPTS {
            let mut child = perf.spawn()?;
            child.stdin.as_mut().context("no input")?.write_all(b"\n").await?;
            if child.stdout.as_mut().context("no output")?.read_u8().await.is_ok() {
                return Ok(child);
            }
            let errors = child.wait_with_output().await?.stderr;
            let errors = String::from_utf8_lossy(&errors);
            ensure!(errors.contains(THREAD_HAS_ENDED), "perf stat has not started: {errors}");
        }
        bail!("perf stat cannot attach to the processes {pids}")
    }
}

impl Drop for EventCounter {
    fn drop(&mut self) {
        let probes = format!("{}:*", self.group);
        let _ = std::process::Command::new("perf").args(["probe", "--del", &probes]).output();
    }
}

async fn allocators_of(daemon: &Path) -> anyhow::Result<Vec<&'static str>> {
    let mut perf = Command::new("perf");
    perf.args(["probe", "--no-demangle", "--funcs=mi_*", "--exec"]).arg(daemon);
    let listed = driver::run(perf, "", PERF_LIMIT).await?.out;
    let found = Vec::from_iter(MIMALLOC.into_iter().filter(|name| listed.lines().any(|line| line == *name)));
    ensure!(!found.is_empty(), "{} has no symbols of mimalloc", daemon.display());
    Ok(found)
}

fn c_library_of(pid: u32) -> anyhow::Result<PathBuf> {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
    let path = maps.split_whitespace().find(|field| field.ends_with("/libc.so.6"));
    path.map(PathBuf::from).context("it does not use glibc")
}

/// Adds up the events whose names begin with `prefix`. A line has the count, its unit and the event's name.
fn total(report: &str, prefix: &str) -> anyhow::Result<f64> {
    let counts = report.lines().filter_map(|line| line.split_once(",,"));
    let counts = counts.filter(|(_, event)| event.starts_with(prefix)).map(|(count, _)| count.parse::<f64>());
    let counts = counts.collect::<Result<Vec<_>, _>>().with_context(|| format!("perf stat: {report}"))?;
    ensure!(!counts.is_empty(), "perf stat has not counted {prefix}: {report}");
    Ok(counts.iter().sum())
}
