//! `bench-large` takes a large database under sustained writes through failures and moves, on fast and on slow machines and beside
//! Patroni. Slow results do not fail the run. A lost commit, a missing replica or a needless full copy of Quorate does.

mod side;
mod updates;

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use comfy_table::{Table, presets};
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::{Endpoint, Ledger, binaries, document, pgbench, wait};
use side::{BenchEvent, BenchSetup, LIMIT, MeasuredCluster};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use updates::RandomUpdates;

#[derive(Debug, Parser)]
#[command(about = "Measures a large, busy database through failures, beside Patroni")]
pub struct LargeArgs {
    /// pgbench's scale; 70 is about 1 GB.
    #[arg(long, env = "N", default_value_t = 350)]
    scale: u32,
    /// Random rows that are updated each second.
    #[arg(long, default_value_t = 1_500)]
    rows: u32,
    /// Seconds for which the rebooted machine is away.
    #[arg(long, default_value_t = 120)]
    reboot: u64,
    /// Milliseconds that the slow setup adds to each flush.
    #[arg(long, default_value_t = 20)]
    flush_ms: u64,
    #[arg(long, value_delimiter = ',', default_value = "fast,slow,patroni")]
    setups: Vec<BenchSetup>,
    /// Only these events.
    #[arg(long, value_delimiter = ',')]
    events: Vec<BenchEvent>,
    /// Overwrites this file with the tables, the date and the hardware.
    #[arg(long)]
    document: Option<PathBuf>,
}

const EVENTS: [&str; 8] =
    ["event", "system", "longest wait", "three copies after", "full copies", "WAL", "acknowledged", "lost"];
const MEMORY: [&str; 4] = ["system", "database", "largest daemon, empty database", "largest daemon, peak"];

struct LargeReport {
    events: Table,
    memory: Table,
    /// Promises that Quorate has broken.
    broken: Vec<String>,
}

fn main() -> anyhow::Result<()> {
    quorate_integration::harness::run_program(run(LargeArgs::parse()))
}

async fn run(args: LargeArgs) -> anyhow::Result<()> {
    let table = |header: &[&str]| {
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN).set_header(header.to_vec());
        table
    };
    let (began, mut outcome) = (Instant::now(), Ok(()));
    let mut report = LargeReport { events: table(&EVENTS), memory: table(&MEMORY), broken: Vec::new() };
    for &setup in &args.setups {
        let mut cluster = MeasuredCluster::start(setup, &args).await?;
        let measured = measure(&mut cluster, setup, &args, &mut report).await;
        // A failure of one setup does not cost the figures of the others.
        outcome = outcome.and(cluster.stop(measured).await.with_context(|| setup.name(&args)));
    }
    let tables = format!("{}\n\n{}", report.events, report.memory);
    println!("{tables}");
    outcome?;
    if let Some(path) = &args.document {
        let version = |bin: PathBuf| document::output_of(Command::new(bin.join("patroni")).arg("--version"));
        document::write(
            path,
            &tables,
            &binaries::patroni().map(version).unwrap_or_default(),
            began.elapsed(),
        )?;
    }
    ensure!(report.broken.is_empty(), "{}", report.broken.join("; "));
    Ok(())
}

async fn measure(
    cluster: &mut MeasuredCluster,
    setup: BenchSetup,
    args: &LargeArgs,
    report: &mut LargeReport,
) -> anyhow::Result<()> {
    let (name, empty_kib) = (setup.name(args), cluster.daemon_kib());
    let port = cluster.ports(None)[0].clone();
    eprintln!("{name}: loading {} million rows", f64::from(args.scale) / 10.0);
    pgbench::fill(&port.url(), args.scale).await?;
    let size = value(&port, "SELECT pg_database_size(current_database())").await?;
    cluster.begin(args).await?;
    let updates = RandomUpdates::begin(cluster.ports(None), args.scale, args.rows);
    let mut peak_kib = 0;
    let events = if args.events.is_empty() { BenchEvent::value_variants() } else { &args.events };
    for &event in events.iter().filter(|event| setup.has(**event)) {
        let (primary, copies_before) = (cluster.wait_healthy().await?, cluster.full_copies()?);
        // Clients of a machine that is away would measure their own connections.
        let ports = cluster.ports((event == BenchEvent::Reboot).then_some(primary.as_str()));
        let plan = LedgerPlan::over(&ports, 3).styled(&Style::STATELESS).without_readers();
        let ledger = Ledger::begin(plan.paced(Duration::from_millis(10))).await?;
        let (wal_before, began) = (value(&ports[0], WAL).await?, Instant::now());
        let pids = cluster.daemon_pids();
        let healed = tokio::select! {
            healed = cluster.go_through(event, &primary, args) => healed.context(event.name())?,
            never = side::watch_memory(&pids, &mut peak_kib) => never,
        };
        ledger.progress(50, LIMIT).await?;
        let (from, until) = (ledger.at(began), ledger.now());
        let wal_rate = (value(&ports[0], WAL).await? - wal_before) / began.elapsed().as_secs_f64();
        let (verdict, copies) = (ledger.end(&ports[0]).await?, cluster.full_copies()? - copies_before);
        let row = [
            event.name().to_owned(),
            name.clone(),
            format!("{:.2} s", verdict.acks.longest(from, until).duration().as_secs_f64()),
            healed.map_or(String::new(), |after| format!("{:.0} s", after.as_secs_f64())),
            copies.to_string(),
            format!("{:.0} MB/s", wal_rate / 1e6),
            verdict.acknowledged.to_string(),
            verdict.lost.len().to_string(),
        ];
        eprintln!("{}", row.join(" | "));
        report.events.add_row(row);
        if setup != BenchSetup::Patroni {
            report
                .broken
                .extend(verdict.verify().err().map(|error| format!("{name}, {}: {error}", event.name())));
            if copies != usize::from(event.needs_copy()) {
                report.broken.push(format!("{name}, {}: {copies} full copies", event.name()));
            }
        }
    }
    eprintln!("{name}: {} rows were updated", updates.end().await);
    if setup != BenchSetup::Patroni {
        let mib = |kib: u64| format!("{} MiB", kib >> 10);
        report.memory.add_row([name, format!("{:.1} GB", size / 1e9), mib(empty_kib), mib(peak_kib)]);
    }
    Ok(())
}

const WAL: &str = "SELECT pg_current_wal_lsn() - '0/0'";

async fn value(port: &Endpoint, sql: &str) -> anyhow::Result<f64> {
    let text = wait::until(sql, LIMIT, async || Ok(port.session().await?.value(sql).await)).await?;
    Ok(text.context("no value")?.parse()?)
}
