//! `chaos`: random faults against the containers of `docker/` under load, with the ledger. Ends with 1 when an
//! acknowledged commit was lost, a read was stale, a fault did not happen, a daemon crashed or the cluster did not heal.

use anyhow::{Context, bail};
use clap::Parser;
use quorate_integration::chaos::{self, ChaosKind, ChaosOptions};
use quorate_integration::containers::{ComposeCluster, ComposeRegions, engine};
use quorate_integration::faults::FaultReport;
use quorate_integration::regions::rounds;
use quorate_integration::{document, harness};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// 128 + SIGINT.
const INTERRUPTED: u8 = 130;

#[derive(Debug, Parser)]
#[command(
    about = "Random faults against five containers, under a workload that checks its commits and reads"
)]
struct Args {
    /// Number of faults; by default 22, which is each kind twice. With --minutes, the least number.
    #[arg(long)]
    count: Option<usize>,
    /// Injects faults for this long.
    #[arg(long)]
    minutes: Option<u16>,
    /// The seed of an earlier run, to repeat its faults.
    #[arg(long)]
    seed: Option<u64>,
    /// Only these kinds; all of them by default.
    #[arg(long = "kind")]
    kinds: Vec<ChaosKind>,
    /// 2 takes the containers of regions.yml instead. Each of --count rounds, 4 by default, switches regions, kills nodes and
    /// loses a region.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    #[arg(conflicts_with_all = ["minutes", "kinds", "plant_loss", "document"])]
    regions: u8,
    /// Deletes acknowledged rows, to show that a run can fail.
    #[arg(long)]
    plant_loss: bool,
    /// Records the results of a run that passes in this file.
    #[arg(long)]
    document: Option<PathBuf>,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let rounds = (args.regions > 1).then(|| args.count.unwrap_or(4));
    let options = ChaosOptions {
        seed: args.seed.unwrap_or_else(rand::random),
        kinds: if args.kinds.is_empty() { ChaosKind::all().to_vec() } else { args.kinds },
        count: args.count.unwrap_or(if args.minutes.is_some() { 1 } else { 2 * ChaosKind::all().len() }),
        time: Duration::from_secs(60 * u64::from(args.minutes.unwrap_or(0))),
        plant_loss: args.plant_loss,
    };
    println!("seed {}", options.seed);
    let mut report = FaultReport::default();
    let mut interrupted = false;
    let outcome = harness::block_on(async {
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        // Dropping the run removes its containers.
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            outcome = run(&options, rounds, args.document, &mut report) => return outcome,
        }
        interrupted = true;
        bail!("interrupted; the faults since the last ledger are not checked")
    });
    if report.faults > 0 {
        println!("{}\n{}", report.table(), report.totals());
    }
    println!("{}; seed {}", if outcome.is_ok() { "passed" } else { "failed" }, options.seed);
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    if interrupted { INTERRUPTED.into() } else { ExitCode::FAILURE }
}

async fn run(
    options: &ChaosOptions,
    region_rounds: Option<usize>,
    record: Option<PathBuf>,
    report: &mut FaultReport,
) -> anyhow::Result<()> {
    if let Some(obstacle) = engine::obstacle() {
        bail!("{obstacle}");
    }
    let cluster = ComposeCluster::build().await?;
    let began = Instant::now();
    let steps = async {
        if let Some(count) = region_rounds {
            rounds::run(&mut ComposeRegions::up(&cluster).await?, (count, options.seed), report).await?;
            return cluster.ensure_no_panics().await;
        }
        cluster.up().await.context("starting the containers")?;
        eprintln!("the first login came after {:.1} s", began.elapsed().as_secs_f64());
        chaos::run(&cluster, options, report).await?;
        let Some(path) = record else { return Ok(()) };
        let docker = engine::docker(&["version", "--format", "Docker {{.Server.Version}}"]).await?;
        let postgres = cluster.app("n1").session().await?.value("SHOW server_version").await?;
        let versions =
            format!("{docker}, with PostgreSQL {} in the containers", postgres.unwrap_or_default());
        let tables = format!("{}\n\nSeed {}: {}.", report.table(), options.seed, report.totals());
        document::write(&path, &tables, &versions, began.elapsed())
    };
    let outcome = steps.await;
    cluster.finish(outcome).await
}
