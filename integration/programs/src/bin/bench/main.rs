//! `bench` measures applications' work and failovers, beside Patroni with PgBouncer and HAProxy, and beside an earlier
//! Quorate. Slow results do not fail the run; a commit lost by Quorate does.

mod chart;
mod cpu_quota;
mod event_counter;
mod failover_report;
mod kinds;
mod reads;
mod rounds;
mod table;
mod work;
mod work_report;

use anyhow::{Context, ensure};
use clap::Parser;
use failover_report::{FailoverReport, Series};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::Style;
use quorate_integration::patroni::{Patroni, Times};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, binaries, document, plain_postgres, proxies,
};
use rounds::{Load, RoundKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const QUORATE: &str = "Quorate";
const PATRONI: &str = "Patroni, defaults";
const PATRONI_TUNED: &str = "Patroni, shortest timers";

/// Settings that affect speed. Patroni's instances get Quorate's values.
const SETTINGS: &str = "shared_buffers wal_buffers max_wal_size min_wal_size checkpoint_timeout \
    checkpoint_completion_target wal_compression wal_log_hints full_page_writes fsync synchronous_commit commit_delay \
    wal_sync_method wal_writer_delay max_connections work_mem maintenance_work_mem autovacuum jit wal_keep_size \
    max_wal_senders max_replication_slots max_worker_processes max_prepared_transactions wal_recycle wal_init_zero \
    bgwriter_delay hot_standby_feedback huge_pages wal_retrieve_retry_interval wal_receiver_status_interval \
    recovery_init_sync_method";

#[derive(Debug, Parser)]
#[command(about = "Measures throughput and failovers, beside Patroni with PgBouncer and HAProxy")]
struct Args {
    #[command(flatten)]
    work: work::WorkOptions,
    /// Failovers of each kind; 0 skips them.
    #[arg(long, default_value_t = 15)]
    rounds: u32,
    /// The same for Patroni, with its default and with its shortest timers.
    #[arg(long, default_value_t = 3)]
    patroni_rounds: u32,
    /// Switchovers under writers of every style, half of them with transaction pooling.
    #[arg(long, default_value_t = 0)]
    switchovers: usize,
    /// Clients that write during failovers.
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Their pause after each reply, in milliseconds.
    #[arg(long, default_value_t = 1)]
    pace: u64,
    /// Turns of each side in the comparisons of reads from secondaries; 0 skips them.
    #[arg(long, default_value_t = 5)]
    read_turns: u32,
    /// Measures only reads from secondaries.
    #[arg(long)]
    only_reads: bool,
    /// An earlier Quorate to measure too. Its directory's name is shown.
    #[arg(long)]
    base: Option<PathBuf>,
    /// Writes the tables and charts to this directory.
    #[arg(long)]
    record: Option<PathBuf>,
    /// Writes every measurement to this file.
    #[arg(long)]
    json: Option<PathBuf>,
}

/// A cluster of this Quorate, or of the earlier one.
struct Contender {
    name: String,
    cluster: Cluster,
}

fn main() -> anyhow::Result<()> {
    quorate_integration::harness::run_program(run(Args::parse()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    if args.work.seconds > 0 && args.read_turns > 0 {
        measure_reads(&args).await?;
    }
    if args.only_reads {
        return Ok(());
    }
    let (mut work, mut failovers) = (work_report::WorkReport::default(), FailoverReport::default());
    if args.work.seconds > 0 {
        let began = Instant::now();
        with_contenders(&args, async |all| {
            let peer =
                start_patroni(Times::DEFAULT, &settings_of(&all[0].cluster).await?, args.work.tls).await?;
            work::measure(all, &peer, &args.work, &mut work).await
        })
        .await?;
        println!("{work}");
        record(&args, "work", &work.to_string(), &work.chart(), began)?;
    }
    if args.rounds > 0 || args.switchovers > 0 {
        let began = Instant::now();
        let settings = with_contenders(&args, async |all| {
            fail_over(all, &args, &mut failovers).await?;
            settings_of(&all[0].cluster).await
        })
        .await?;
        // Quorate's results are shown even if Patroni's run fails.
        let beside = fail_over_patroni(&settings, &args, &mut failovers).await;
        println!("{failovers}");
        beside?;
        record(&args, "failover", &failovers.to_string(), &failovers.chart(), began)?;
    }
    if let Some(path) = &args.json {
        let all = serde_json::json!({ "work": work, "failovers": failovers });
        std::fs::write(path, serde_json::to_vec_pretty(&all)?).with_context(|| path.display().to_string())?;
    }
    let lost = failovers.lost_by(QUORATE);
    ensure!(lost == 0, "{lost} commits contradict the replies to their clients");
    Ok(())
}

async fn measure_reads(args: &Args) -> anyhow::Result<()> {
    let (began, plan) =
        (Instant::now(), reads::ReadsPlan { seconds: args.work.seconds, turns: args.read_turns });
    let tables = with_contenders(args, async |all| {
        reads::measure(&all[0].cluster, &settings_of(&all[0].cluster).await?, &plan).await
    })
    .await?;
    println!("{tables}");
    let Some(directory) = &args.record else { return Ok(()) };
    std::fs::create_dir_all(directory)?;
    document::write(&directory.join("reads.md"), &tables, &proxies::versions(), began.elapsed())
}

/// Each part has new clusters, so that one leaves no WAL or bloat to the next.
async fn with_contenders<T>(
    args: &Args,
    part: impl AsyncFnOnce(&mut [Contender]) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut all = Vec::new();
    for first in [None].into_iter().chain(args.base.clone().map(Some)) {
        let commit = first.as_deref().and_then(Path::parent).and_then(Path::file_name);
        let name = commit.map_or(QUORATE.to_owned(), |commit| format!("{QUORATE} at {}", commit.display()));
        eprintln!("starting {name}");
        let cluster = Cluster::start(ClusterOptions { nodes: 3, first, ..ClusterOptions::default() }).await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        all.push(Contender { name, cluster });
    }
    let outcome = part(&mut all).await;
    for Contender { mut cluster, .. } in all {
        match outcome {
            Ok(_) => cluster.stop().await?,
            Err(_) => cluster.show_logs(),
        }
    }
    outcome
}

async fn settings_of(cluster: &Cluster) -> anyhow::Result<Vec<(String, String)>> {
    plain_postgres::settings_of(&cluster.nodes()[0].app(), &Vec::from_iter(SETTINGS.split(' '))).await
}

async fn start_patroni(times: Times, settings: &[(String, String)], tls: bool) -> anyhow::Result<Patroni> {
    eprintln!("starting Patroni");
    let mut cluster = Patroni::start(times, settings).await.context("starting Patroni")?;
    cluster.start_routing(tls).await.inspect_err(|_| cluster.show_logs())?;
    Ok(cluster)
}

fn record(
    args: &Args,
    part: &str,
    tables: &str,
    chart: &chart::BarChart,
    began: Instant,
) -> anyhow::Result<()> {
    let Some(directory) = &args.record else { return Ok(()) };
    let patroni = document::output_of(Command::new(binaries::patroni()?.join("patroni")).arg("--version"));
    let versions = format!("{patroni}; {}", proxies::versions());
    std::fs::create_dir_all(directory)?;
    let path = directory.join(part);
    document::write(&path.with_extension("md"), tables, &versions, began.elapsed())?;
    std::fs::write(path.with_extension("svg"), chart.svg())?;
    println!("written to {}.md and .svg", path.display());
    Ok(())
}

fn load(args: &Args) -> Load {
    Load { clients: args.clients, styles: &Style::STATELESS, pace: Duration::from_millis(args.pace) }
}

/// The contenders take turns, so that a slow spell of the machine affects both.
async fn fail_over(all: &mut [Contender], args: &Args, report: &mut FailoverReport) -> anyhow::Result<()> {
    for kind in RoundKind::UNDER_SIMPLE_LOAD {
        for number in 1..=args.rounds {
            for Contender { name, cluster } in all.iter_mut() {
                let what = format!("{name}, {} {number}/{}", kind.name(), args.rounds);
                let round = rounds::quorate(cluster, kind, load(args)).await.context(what.clone())?;
                eprintln!("{what}: {round}");
                report.add(name, kind, round);
                // A replica that still catches up would slow the other contender.
                work::settle().await?;
            }
        }
    }
    if args.switchovers > 0 {
        let cluster = &all[0].cluster;
        for (kind, mode) in [(RoundKind::Busy, "session"), (RoundKind::Sharing, "transaction")] {
            cluster
                .admin()
                .await?
                .rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET pool_mode = '{mode}'"))
                .await?;
            let rounds = rounds::moves(cluster, kind, args.switchovers.div_ceil(2)).await?;
            report.series.push(Series { side: QUORATE.to_owned(), kind, rounds });
        }
    }
    Ok(())
}

/// Both clusters run at once, because they spend nearly all their time waiting for timers.
async fn fail_over_patroni(
    settings: &[(String, String)],
    args: &Args,
    report: &mut FailoverReport,
) -> anyhow::Result<()> {
    if args.patroni_rounds == 0 {
        return Ok(());
    }
    let side = async |name: &'static str, times| {
        let mut cluster = start_patroni(times, settings, false).await?;
        let mut report = FailoverReport::default();
        for kind in RoundKind::OF_PATRONI {
            for number in 1..=args.patroni_rounds {
                let what = format!("{name}, {} {number}/{}", kind.name(), args.patroni_rounds);
                let round = rounds::patroni(&mut cluster, kind, load(args)).await;
                let round = round.inspect_err(|_| cluster.show_logs()).context(what.clone())?;
                eprintln!("{what}: {round}");
                report.add(name, kind, round);
            }
        }
        anyhow::Ok(report.series)
    };
    let (tuned, usual) =
        tokio::try_join!(side(PATRONI_TUNED, Times::MINIMUM), side(PATRONI, Times::DEFAULT))?;
    report.series.extend(tuned.into_iter().chain(usual));
    Ok(())
}
