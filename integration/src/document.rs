//! Records benchmark results in `integration/benchmarks`. Update their summary in docs/benchmarks.md after a run.

use crate::binaries;
use anyhow::Context;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Overwrites `path` with `tables`, below a line with the date, the commit, the hardware and the versions.
pub fn write(path: &Path, tables: &str, other_versions: &str, took: Duration) -> anyhow::Result<()> {
    let text = format!("{}\n\n{}\n", machine(other_versions, took), tables.trim());
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

/// Replaces what a page has between `<!-- MARKER -->` and the next `<!-- end -->`.
pub fn replace_section(path: &Path, marker: &str, text: &str) -> anyhow::Result<()> {
    const END: &str = "<!-- end -->";
    let page = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    let start = format!("<!-- {marker} -->");
    let (before, rest) = page.split_once(&start).with_context(|| format!("the page lacks {start}"))?;
    let (_, after) = rest.split_once(END).with_context(|| format!("the page lacks {END}"))?;
    Ok(std::fs::write(path, format!("{before}{start}\n\n{}\n\n{END}{after}", text.trim()))?)
}

fn machine(other_versions: &str, took: Duration) -> String {
    let version = binaries::postgres("postgres").map(|p| output_of(Command::new(p).arg("--version")));
    format!(
        "{}; commit {}; {}; {}; {other_versions}. The run took {} minutes.",
        output_of(Command::new("date").arg("+%Y-%m-%d")),
        commit(),
        hardware(),
        version.unwrap_or_default(),
        took.as_secs() / 60,
    )
}

/// The checkout's commit. Results of earlier runs and edits of the manual do not count as changes.
pub fn commit() -> String {
    let git =
        |line: &str| output_of(Command::new("git").args(line.split(' ')).current_dir(binaries::sources()));
    let changes = git("status --porcelain --untracked-files=no -- :/ :/!*.md :/!integration/benchmarks");
    git("rev-parse --short HEAD") + if changes.is_empty() { "" } else { ", with changes" }
}

/// This machine's processors, memory and kernel.
pub fn hardware() -> String {
    let cpus = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpus.lines().find_map(|l| l.strip_prefix("model name")?.split_once(':').map(|m| m.1.trim()));
    let cores = cpus.lines().filter(|l| l.starts_with("processor")).count();
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib: u64 = memory
        .lines()
        .find_map(|l| l.strip_prefix("MemTotal:")?.trim().split(' ').next()?.parse().ok())
        .unwrap_or(0);
    let kernel = output_of(Command::new("uname").arg("-r"));
    format!("{cores} cores ({}), {} GiB; Linux {kernel}", model.unwrap_or("unknown"), kib >> 20)
}

/// Returns a program's trimmed output, or the error that kept it from starting.
pub fn output_of(command: &mut Command) -> String {
    let output = command.output();
    output.map_or_else(|e| e.to_string(), |o| String::from_utf8_lossy(&o.stdout).trim().to_owned())
}
