//! One noisy tenant and three quiet ones: with tiers, with no settings, without throttling, and behind PgBouncer on one PostgreSQL.

mod budgets;
mod noise;
mod promises;
mod quiet;
mod sides;
mod slow_disk;
mod unit;

use anyhow::Context;
use clap::Parser;
use noise::{Noise, NoiseKind};
use quiet::Latencies;
use quorate_integration::document;
use sides::{Setup, Side};
use std::fmt::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(Debug, Parser)]
#[command(about = "Measures what a noisy tenant costs quiet ones, and how well shares and quotas hold")]
struct Args {
    /// Seconds of one run.
    #[arg(long, env = "T", default_value_t = 20)]
    seconds: u64,
    /// Clients of the noisy tenant.
    #[arg(long, default_value_t = 200)]
    clients: usize,
    /// All by default, like the kinds of noise.
    #[arg(long = "side")]
    sides: Vec<Side>,
    #[arg(long = "noise")]
    noises: Vec<NoiseKind>,
    /// Seconds over which promised shares are measured; 0 skips shares, quotas and budgets.
    #[arg(long, default_value_t = 60)]
    share_seconds: u64,
    /// The objective of every tenant.
    #[arg(long, default_value = "tier = 'standard', storage = 'unlimited'")]
    objective: String,
    /// Instead: bulk inserts on disks that write this many MB a second, with and without fair shares.
    #[arg(long, value_name = "MB_A_SECOND")]
    slow_disk: Option<u64>,
    /// Overwrites this file with the tables, the date and the hardware.
    #[arg(long)]
    document: Option<PathBuf>,
}

/// Noise runs for this long before the quiet tenants are measured.
const WARM_UP: Duration = Duration::from_secs(3);

fn main() -> anyhow::Result<()> {
    quorate_integration::harness::run_program(run(Args::parse()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    let began = Instant::now();
    if let Some(megabytes) = args.slow_disk {
        let table = slow_disk::table(megabytes, args.clients, Duration::from_secs(args.seconds)).await?;
        println!("{table}");
        return args
            .document
            .iter()
            .try_for_each(|path| document::write(path, &table, "a release build", began.elapsed()));
    }
    let sides = if args.sides.is_empty() { Side::ALL.to_vec() } else { args.sides.clone() };
    let noises = if args.noises.is_empty() { NoiseKind::ALL.to_vec() } else { args.noises.clone() };
    let (mut rows, mut promises, mut fairness) = (Vec::new(), String::new(), String::new());
    for side in sides {
        for on_small_disks in [false, true] {
            let noises: Vec<NoiseKind> = noises
                .iter()
                .copied()
                .filter(|kind| (*kind == NoiseKind::FullDisk) == on_small_disks)
                // The disk is guarded alike with any settings.
                .filter(|_| {
                    !on_small_disks || matches!(side, Side::Objectives | Side::Unthrottled | Side::Pgbouncer)
                })
                .collect();
            if noises.is_empty() {
                continue;
            }
            eprintln!("{}: starting", side.name());
            let Some(setup) =
                Setup::start(side, on_small_disks, &args.objective).await.context(side.name())?
            else {
                eprintln!("a full disk needs root, to mount one; it is left out");
                continue;
            };
            rows.extend(measure(&args, side, &setup, &noises).await?);
            if let Some(cluster) = setup.cluster().filter(|_| !on_small_disks && args.share_seconds > 0) {
                let time = Duration::from_secs(args.share_seconds);
                setup.settle().await?;
                match side {
                    Side::Objectives => promises += &promises::measure(cluster, &setup.tenants, time).await?,
                    _ => fairness += &budgets::fairness(side, cluster, &setup, time / 3).await?,
                }
                if side == Side::TenDatabases {
                    promises += &budgets::measure(cluster, &setup, time / 3).await?;
                }
            }
            setup.stop().await?;
        }
    }
    rows.sort_by_key(|(kind, _)| *kind);
    let mut report = "| Noise | Setup | Reads: p99 / alone, ms | Ratio | Commits: p99 / alone, ms | Ratio | Quiet errors | Noisy: done / failed a second | Instances ended |\n".to_owned();
    report += &"|---".repeat(9);
    rows.iter().try_for_each(|(_, row)| write!(report, "|\n{row}"))?;
    write!(report, "|\n\n{promises}")?;
    if !fairness.is_empty() {
        write!(report, "\n{}{fairness}", budgets::FAIRNESS_HEADER)?;
    }
    println!("{report}");
    if let Some(path) = &args.document {
        let pgbouncer = document::output_of(
            std::process::Command::new(quorate_integration::binaries::system("pgbouncer")?).arg("--version"),
        );
        document::write(path, &report, pgbouncer.lines().next().unwrap_or_default(), began.elapsed())?;
    }
    Ok(())
}

/// A bad baseline would flatter the ratios. So it is measured before any noise, and is the median of three runs.
async fn measure(
    args: &Args,
    side: Side,
    setup: &Setup,
    noises: &[NoiseKind],
) -> anyhow::Result<Vec<(NoiseKind, String)>> {
    let time = Duration::from_secs(args.seconds);
    let [_, quiet @ ..] = &setup.tenants;
    setup.settle().await?;
    let sessions = quiet::connect(quiet).await?;
    let (mut baselines, mut runs) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        baselines.push(quiet::measure(&sessions, time / 2).await.p99_ms());
    }
    let alone = [0, 1].map(|at| {
        baselines.sort_by(|one, other| one[at].total_cmp(&other[at]));
        baselines[1][at]
    });
    for kind in noises {
        setup.settle().await?;
        let sessions = quiet::connect(quiet).await?;
        let (before, _fillers) = (setup.postmasters().await?, setup.fill_disks()?);
        let noise = Noise::start(*kind, &setup.noisy, args.clients)?;
        tokio::time::sleep(WARM_UP).await;
        let beside = quiet::measure(&sessions, time).await;
        let work = noise.stop()?;
        let ended = before.iter().filter(|postmaster| !postmaster.is_alive()).count();
        eprintln!(
            "{}, {}: p99 {:.1?} ms, alone {alone:.1?} ms; {work:?}; {ended} ended",
            side.name(),
            kind.name(),
            beside.p99_ms()
        );
        runs.push((*kind, beside, work, ended));
    }
    let [reads_alone, commits_alone] = alone;
    let row = |(kind, beside, work, ended): (NoiseKind, Latencies, noise::Work, usize)| {
        let [reads, commits] = beside.p99_ms();
        let ratios = format!(
            "{reads:.1} / {reads_alone:.1} | {:.1} | {commits:.1} / {commits_alone:.1} | {:.1}",
            reads / reads_alone,
            commits / commits_alone
        );
        let work = format!("{:.1} / {:.1}", work.done_per_second, work.failed_per_second);
        (
            kind,
            format!("| {} | {} | {ratios} | {} | {work} | {ended} ", kind.name(), side.name(), beside.errors),
        )
    };
    Ok(runs.into_iter().map(row).collect())
}
