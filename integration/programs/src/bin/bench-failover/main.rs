//! `bench-failover` measures how long commits stall in failovers and switchovers, compared with Patroni, and
//! the cost of a commit, compared with plain PostgreSQL. Slow results do not fail the run; a commit lost by
//! Quorate does.

mod commits;
mod report;
mod rounds;

use anyhow::Context;
use clap::Parser;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::Style;
use quorate_integration::patroni::{Patroni, Times};
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, binaries, document};
use report::{FailoverReport, Series};
use rounds::{Load, RoundKind};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

#[derive(Debug, Parser)]
#[command(about = "Measures failover, beside Patroni, and the cost of a commit on clusters of its own")]
pub struct Args {
    /// Rounds of each kind; 0 leaves Quorate out.
    #[arg(long, env = "N", default_value_t = 100)]
    rounds: u32,
    /// Rounds of each kind for Patroni, with default and with minimum timers; 0 skips it.
    #[arg(long, env = "PATRONI_N", default_value_t = 0)]
    patroni_rounds: u32,
    /// Switchovers under writers of every style, half of them with transaction pooling; 0 skips them.
    #[arg(long, env = "SWITCHOVERS", default_value_t = 0)]
    switchovers: usize,
    /// Writing clients.
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Pause of a client after each reply, in milliseconds.
    #[arg(long, default_value_t = 1)]
    pace: u64,
    /// Seconds of one pgbench run; 0 leaves pgbench out.
    #[arg(long, env = "T", default_value_t = 0)]
    seconds: u64,
    /// Runs of each side; their medians are compared.
    #[arg(long, default_value_t = 3)]
    repeats: usize,
    /// pgbench's scale.
    #[arg(long, default_value_t = 10)]
    scale: u32,
    /// Writes everything measured to this file as well.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Overwrites this file with the tables, the date and the hardware.
    #[arg(long)]
    document: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    quorate_integration::harness::block_on(run(Args::parse()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut cluster = Cluster::start(ClusterOptions::default()).await.context("starting the cluster")?;
    eprintln!("cluster ready in {}", cluster.directory().display());
    let measured = measure(&mut cluster, &args).await;
    if measured.is_err() {
        cluster.show_logs();
    }
    let (mut report, settings) = measured?;
    // Stopped first: the two sides must not share the machine.
    cluster.stop().await?;
    // Quorate's results are printed even if the Patroni run fails.
    let mut beside = Ok(());
    if args.patroni_rounds > 0 {
        beside = measure_patroni(&settings, &args).await.map(|series| report.series.extend(series));
    }
    println!("{report}");
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::to_vec_pretty(&report)?)
            .with_context(|| path.display().to_string())?;
        println!("written to {}", path.display());
    }
    if let Some(path) = &args.document {
        let patroni = binaries::patroni();
        let patroni = patroni.map(|p| document::output_of(Command::new(p.join("patroni")).arg("--version")));
        let beside = patroni.unwrap_or_else(|_| "without Patroni".to_owned());
        document::write(path, &report.to_string(), &beside, began.elapsed())?;
        println!("written to {}", path.display());
    }
    report.nothing_lost()?;
    beside
}

fn load(args: &Args) -> Load {
    Load { clients: args.clients, styles: &Style::STATELESS, pace: Duration::from_millis(args.pace) }
}

/// Returns the results, and the PostgreSQL settings to give to Patroni.
async fn measure(
    cluster: &mut Cluster,
    args: &Args,
) -> anyhow::Result<(FailoverReport, Vec<(String, String)>)> {
    let mut report = FailoverReport::default();
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let settings = commits::settings_of(&cluster.node(&view.primary()?.node)?.app()).await?;
    if args.rounds > 0 {
        for kind in RoundKind::UNDER_SIMPLE_LOAD {
            let rounds = rounds::quorate(cluster, kind, args.rounds, load(args)).await?;
            report.series.push(Series { side: report::QUORATE, kind, rounds });
        }
    }
    if args.switchovers > 0 {
        for (kind, mode) in [(RoundKind::Busy, "session"), (RoundKind::Sharing, "transaction")] {
            set_pool_mode(cluster, mode).await?;
            let rounds = rounds::moves(cluster, kind, args.switchovers.div_ceil(2)).await?;
            report.series.push(Series { side: report::QUORATE, kind, rounds });
        }
        set_pool_mode(cluster, "session").await?;
    }
    if args.seconds > 0 {
        report.commits =
            commits::measure(cluster, args.seconds, args.repeats, args.scale).await.context("pgbench")?;
    }
    Ok((report, settings))
}

/// Affects only clients that connect afterwards.
async fn set_pool_mode(cluster: &Cluster, mode: &str) -> anyhow::Result<()> {
    let order = format!("ALTER DATABASE {DEMO_DATABASE} SET pool_mode = '{mode}'");
    cluster.admin().await?.rows(&order).await.map(drop)
}

/// Both clusters run at once, because they spend nearly all their time waiting for timers.
async fn measure_patroni(settings: &[(String, String)], args: &Args) -> anyhow::Result<Vec<Series>> {
    let mut usual = Patroni::start(Times::DEFAULT, settings).await.context("starting Patroni")?;
    let mut tuned = Patroni::start(Times::MINIMUM, settings).await.context("starting Patroni, tuned")?;
    let (mut series, more) = tokio::try_join!(
        patroni_side(&mut usual, report::PATRONI, args),
        patroni_side(&mut tuned, report::PATRONI_TUNED, args),
    )?;
    series.extend(more);
    Ok(series)
}

async fn patroni_side(cluster: &mut Patroni, side: &'static str, args: &Args) -> anyhow::Result<Vec<Series>> {
    let mut series = Vec::new();
    for kind in RoundKind::OF_PATRONI {
        let rounds = rounds::patroni(cluster, side, kind, args.patroni_rounds, load(args)).await;
        if rounds.is_err() {
            cluster.show_logs();
        }
        series.push(Series { side, kind, rounds: rounds? });
    }
    Ok(series)
}
