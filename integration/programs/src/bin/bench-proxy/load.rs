//! The workloads: `pgbench -S` in its three modes, and one large COPY.

use super::peers::BenchRoute;
use anyhow::ensure;
use quorate_integration::{binaries, driver, pgbench};
use std::time::{Duration, Instant};
use tokio::process::Command;

const LIMIT: Duration = Duration::from_secs(300);
const COPY_ROWS: u64 = 300_000;
const COPY_ROW_BYTES: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PgbenchMode {
    Simple,
    Extended,
    Prepared,
}

impl PgbenchMode {
    pub const ALL: [PgbenchMode; 3] = [PgbenchMode::Simple, PgbenchMode::Extended, PgbenchMode::Prepared];

    pub fn name(self) -> &'static str {
        match self {
            PgbenchMode::Simple => "simple",
            PgbenchMode::Extended => "extended",
            PgbenchMode::Prepared => "prepared",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct QueryRun {
    pub tps: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// Proxy CPU time per transaction, excluding logins.
    pub cpu_us: f64,
}

impl std::fmt::Display for QueryRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.0} tps, p50 {:.0} us, proxy {:.1} us of CPU each", self.tps, self.p50_us, self.cpu_us)
    }
}

/// The cost of logging in every client and running one query each.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// CPU time of the proxy.
    cpu: Duration,
    time: Duration,
}

pub async fn start(side: &BenchRoute, mode: PgbenchMode, clients: usize) -> anyhow::Result<Start> {
    side.prepare().await?;
    let (before, began) = (side.cpu()?, Instant::now());
    pgbench::once(&side.port.url(), &["-S", "-M", mode.name()], clients).await?;
    Ok(Start { cpu: side.cpu()?.saturating_sub(before), time: began.elapsed() })
}

/// Runs pgbench for `seconds`, not counting the login cost in `start`.
pub async fn run(
    side: &BenchRoute,
    mode: PgbenchMode,
    clients: usize,
    seconds: u64,
    start: Start,
) -> anyhow::Result<QueryRun> {
    side.prepare().await?;
    // pgbench's time begins with the first login.
    let seconds = seconds + start.time.as_secs_f64().round() as u64;
    let before = side.cpu()? + start.cpu;
    let args = ["-S", "-M", mode.name(), "--sampling-rate", "0.1"];
    let run = pgbench::run(&side.port.url(), &args, clients, seconds).await?;
    let cpu = side.cpu()?.saturating_sub(before);
    Ok(QueryRun {
        tps: run.tps,
        p50_us: run.p50_us,
        p99_us: run.p99_us,
        cpu_us: cpu.as_micros() as f64 / run.transactions.max(1.0),
    })
}

/// Returns the MB/s of one COPY TO STDOUT.
pub async fn copy_out(side: &BenchRoute) -> anyhow::Result<f64> {
    side.prepare().await?;
    let mut command = Command::new(binaries::postgres("psql")?);
    command.env("PGSSLMODE", "disable").args(["-X", "-q", "-o", "/dev/null", &side.port.url(), "-c"]);
    command.arg(format!(
        "COPY (SELECT repeat('x', {COPY_ROW_BYTES}) FROM generate_series(1, {COPY_ROWS})) TO STDOUT"
    ));
    let began = Instant::now();
    let output = driver::run(command, "", LIMIT).await?;
    ensure!(output.success, "psql: {}", output.err);
    Ok((COPY_ROWS * COPY_ROW_BYTES) as f64 / 1e6 / began.elapsed().as_secs_f64())
}
