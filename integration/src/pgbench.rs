//! Runs pgbench and parses its results.

use crate::{binaries, driver};
use anyhow::{Context, ensure};
use std::time::Duration;
use tokio::process::Command;

/// A run may take this much longer than it was asked to.
const GRACE: Duration = Duration::from_secs(60);
const FILL_LIMIT: Duration = Duration::from_secs(300);
const FILL_LIMIT_PER_SCALE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct PgbenchResult {
    pub transactions: f64,
    pub tps: f64,
    pub p50_us: f64,
    pub p99_us: f64,
}

/// Creates pgbench's tables.
pub async fn fill(url: &str, scale: u32) -> anyhow::Result<()> {
    let mut command = command()?;
    command.args(["-i", "-q", "-s", &scale.to_string(), url]);
    let output = driver::run(command, "", FILL_LIMIT + FILL_LIMIT_PER_SCALE * scale).await?;
    ensure!(output.success, "pgbench -i: {}", output.err);
    Ok(())
}

/// TLS is off, because the baselines do not offer it.
fn command() -> anyhow::Result<Command> {
    let mut command = Command::new(binaries::postgres("pgbench")?);
    command.env("PGSSLMODE", "disable");
    Ok(command)
}

/// One transaction of each client.
pub async fn once(url: &str, args: &[&str], clients: usize) -> anyhow::Result<()> {
    let mut command = command()?;
    command.args(["-n", "-t", "1", "-j", "2", "-c", &clients.to_string()]).args(args).arg(url);
    let output = driver::run(command, "", GRACE).await?;
    ensure!(output.success, "pgbench: {}{}", output.out, output.err);
    Ok(())
}

/// `args` are the workload's arguments, such as `-S`.
pub async fn run(url: &str, args: &[&str], clients: usize, seconds: u64) -> anyhow::Result<PgbenchResult> {
    let logs = tempfile::tempdir()?;
    let mut command = command()?;
    let (count, jobs) = (clients.to_string(), clients.min(2).to_string());
    command.args(["-n", "-c", &count, "-j", &jobs, "-T", &seconds.to_string(), "-l"]);
    command.args(args).arg(url).current_dir(logs.path());
    let output = driver::run(command, "", Duration::from_secs(seconds) + GRACE).await?;
    ensure!(output.success, "pgbench: {}{}", output.out, output.err);
    let number = |name: &str| {
        let found = output
            .out
            .lines()
            .find_map(|line| line.strip_prefix(name)?.trim().split(' ').next()?.parse().ok());
        // pgbench prints no figures if no transaction finished (`printResults` in pgbench.c).
        found.with_context(|| {
            format!("pgbench says no \"{name}\" of its {seconds} s: {}{}", output.out, output.err)
        })
    };
    let mut latencies = Vec::new();
    for entry in std::fs::read_dir(logs.path())? {
        // client, transaction, latency in microseconds, …
        let text = std::fs::read_to_string(entry?.path())?;
        latencies.extend(text.lines().filter_map(|line| line.split(' ').nth(2)?.parse::<f64>().ok()));
    }
    latencies.sort_by(f64::total_cmp);
    let at =
        |share: f64| latencies.get((latencies.len() as f64 * share) as usize).copied().unwrap_or(f64::NAN);
    Ok(PgbenchResult {
        transactions: number("number of transactions actually processed:")?,
        tps: number("tps =")?,
        p50_us: at(0.5),
        p99_us: at(0.99),
    })
}
