//! Runs each kind of work on every side in turns. Like goes with like: the primary's node with PgBouncer, and another node
//! with HAProxy before PgBouncer.

use crate::Contender;
use crate::event_counter::{EventCounter, EventCounts};
use crate::kinds::{self, BenchWorkKind, EntryNode, PoolingMode, name_of};
use crate::work_report::{SideSamples, WorkReport, WorkRun, WorkSamples};
use anyhow::{Context, ensure};
use clap::ValueEnum;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::patroni::{POOLED_DATABASE, Patroni};
use quorate_integration::pgbench::PgbenchResult;
use quorate_integration::{AdminClient, DEMO_DATABASE, Endpoint, pgbench, process};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const PEER: &str = "Patroni";
/// How often one kind of work is measured before primaries that move end the run.
const ATTEMPTS: usize = 3;
/// The machine counts as quiet when its processors were idle for this share of `SETTLE_STEP`.
const QUIET_SHARE: f64 = 0.8;
const SETTLE_STEP: Duration = Duration::from_millis(100);
const SETTLE_LIMIT: Duration = Duration::from_secs(3);
const COUNTING_FAILED: &str =
    "counting needs root, perf and a daemon with its symbols; --no-counts leaves it out";

#[derive(Debug, clap::Args)]
pub struct WorkOptions {
    /// Seconds of one run of pgbench; 0 skips the kinds of work.
    #[arg(long, default_value_t = 2)]
    pub seconds: u64,
    /// Runs of each side.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    repeats: u16,
    /// Only these kinds of work.
    #[arg(long = "kind", value_delimiter = ',')]
    kinds: Vec<BenchWorkKind>,
    /// Only this pool mode.
    #[arg(long)]
    mode: Option<PoolingMode>,
    /// Only this way in.
    #[arg(long)]
    entry: Option<EntryNode>,
    /// No client uses TLS, nor do Patroni's standbys. Quorate's nodes still do among themselves.
    #[arg(long = "no-tls", action = clap::ArgAction::SetFalse)]
    pub tls: bool,
    /// Does not count system calls and allocations, which needs root and perf.
    #[arg(long = "no-counts", action = clap::ArgAction::SetFalse)]
    counts: bool,
}

/// The chosen values, or else all.
fn chosen<T: ValueEnum>(values: &[T]) -> &[T] {
    if values.is_empty() { T::value_variants() } else { values }
}

/// One side's way from a client to its primary.
#[derive(Debug)]
struct WayIn {
    side: String,
    endpoint: Endpoint,
    /// The proxies on the way.
    pids: Vec<u32>,
    /// The processes whose events are counted: the peer's proxies, or all of Quorate's daemons.
    counted: Vec<u32>,
    /// Every process of the side works below it.
    directory: PathBuf,
}

/// The peer's comes first.
async fn ways_in(
    all: &[Contender],
    peer: &Patroni,
    mode: PoolingMode,
    entry: EntryNode,
) -> anyhow::Result<Vec<WayIn>> {
    let (haproxy, pgbouncer) = peer.proxies(&peer.wait_routed().await?)?;
    let proxies = if entry == EntryNode::Primary { &[pgbouncer][..] } else { &[haproxy, pgbouncer] };
    let database = if mode == PoolingMode::Session { "app" } else { POOLED_DATABASE };
    let endpoint = Endpoint::new(proxies[0].port, "demo", "demo", database);
    let pids = Vec::from_iter(proxies.iter().map(|proxy| proxy.pid));
    let directory = peer.directory().to_owned();
    let mut ways = vec![WayIn { side: PEER.to_owned(), endpoint, counted: pids.clone(), pids, directory }];
    for Contender { name, cluster } in all {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let mut nodes = vec![cluster.node(&view.primary()?.node)?.clone()];
        if entry == EntryNode::Other {
            nodes.insert(0, cluster.others(&nodes[0].name).remove(0));
        }
        let admin = AdminClient::open(&nodes).await?;
        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET pool_mode = '{}'", name_of(&mode))).await?;
        // SHOW makes the entry node catch up with the leader's map.
        admin.databases().await?;
        ways.push(WayIn {
            side: name.clone(),
            endpoint: nodes[0].app(),
            pids: nodes.iter().map(|node| node.pid).collect(),
            counted: cluster.nodes().iter().map(|node| node.pid).collect(),
            directory: cluster.directory().to_owned(),
        });
    }
    Ok(ways)
}

pub async fn measure(
    all: &[Contender],
    peer: &Patroni,
    options: &WorkOptions,
    report: &mut WorkReport,
) -> anyhow::Result<()> {
    report.tls = options.tls;
    for way in ways_in(all, peer, PoolingMode::Session, EntryNode::Primary).await? {
        if options.counts {
            EventCounter::new(&way.counted, way.side != PEER).await.context(COUNTING_FAILED)?;
        }
        eprintln!("loading {}", way.side);
        pgbench::fill(&way.endpoint.url(), kinds::SCALE).await?;
        way.endpoint.session().await?.run(kinds::SCHEMA).await?;
    }
    // Kinds are outermost, so that what one leaves in the catalog slows only the later ones, on every side.
    for &kind in chosen(&options.kinds) {
        for &mode in chosen(options.mode.as_slice()) {
            for &entry in chosen(options.entry.as_slice()) {
                for attempt in 1.. {
                    let ways = ways_in(all, peer, mode, entry).await?;
                    let sides = take_turns(&ways, kind, options).await?;
                    let after = ways_in(all, peer, mode, entry).await?;
                    if ways.iter().map(|way| &way.pids).eq(after.iter().map(|way| &way.pids)) {
                        let samples = WorkSamples { kind, mode, entry, sides };
                        eprintln!("{samples}");
                        report.samples.push(samples);
                        break;
                    }
                    ensure!(attempt < ATTEMPTS, "the primaries keep moving; run on an idle machine");
                    eprintln!("a primary has moved, so {} is measured again", name_of(&kind));
                }
            }
        }
    }
    Ok(())
}

/// The order of the sides rotates, so that none always follows the same one.
async fn take_turns(
    ways: &[WayIn],
    kind: BenchWorkKind,
    options: &WorkOptions,
) -> anyhow::Result<Vec<SideSamples>> {
    let (protocol, clients, statements) = kind.script();
    let script = tempfile::NamedTempFile::new()?;
    std::fs::write(&script, statements)?;
    let args = ["-M", protocol, "-f", &script.path().to_string_lossy(), "-j", "1", "--sampling-rate", "0.01"];
    let run = async |way: &WayIn, seconds| {
        let url = way.endpoint.url() + if options.tls { "?sslmode=require" } else { "" };
        let result = pgbench::run(&url, &args, clients, seconds).await;
        result.with_context(|| format!("{}, {}", way.side, name_of(&kind)))
    };
    let clean_up = async |way: &WayIn| way.endpoint.session().await?.run(kinds::CLEAN_UP).await;
    let mut sides = Vec::from_iter(ways.iter().map(|way| SideSamples::named(&way.side)));
    for repeat in 0..usize::from(options.repeats) {
        for turn in 0..ways.len() {
            let at = (turn + repeat) % ways.len();
            sides[at].runs.push(time(&ways[at], run(&ways[at], options.seconds)).await?);
            clean_up(&ways[at]).await?;
        }
    }
    for (way, side) in ways.iter().zip(&mut sides).filter(|_| options.counts) {
        side.counts = Some(count(way, run(way, options.seconds)).await?);
        clean_up(way).await?;
    }
    Ok(sides)
}

async fn time(
    way: &WayIn,
    run: impl Future<Output = anyhow::Result<PgbenchResult>>,
) -> anyhow::Result<WorkRun> {
    let stack_cpu = || process::cpu_time_with_children(&process::under(&way.directory));
    settle().await?;
    let stack_before = stack_cpu();
    let cpu_before = process::cpu_time(&way.pids)?;
    let wake_ups_before = process::wake_ups(&way.counted)?;
    let run = run.await?;
    // By thread, because one that has ended would take its earlier wake-ups out of a sum.
    let since_before =
        |(thread, count)| u64::saturating_sub(count, *wake_ups_before.get(&thread).unwrap_or(&0));
    let wake_ups: u64 = process::wake_ups(&way.counted)?.into_iter().map(since_before).sum();
    let cpu = process::cpu_time(&way.pids)?.saturating_sub(cpu_before);
    // Replay that the run has left to do is part of its cost.
    settle().await?;
    let stack = stack_cpu().saturating_sub(stack_before);
    let transactions = run.transactions.max(1.0);
    Ok(WorkRun {
        tps: run.tps,
        cpu_us: cpu.as_secs_f64() * 1e6 / transactions,
        stack_cpu_us: stack.as_secs_f64() * 1e6 / transactions,
        wake_ups: wake_ups as f64 / transactions,
    })
}

/// For each transaction.
async fn count(
    way: &WayIn,
    run: impl Future<Output = anyhow::Result<PgbenchResult>>,
) -> anyhow::Result<EventCounts> {
    let counter = EventCounter::new(&way.counted, way.side != PEER).await?;
    let (run, all) = counter.during(run).await?;
    let transactions = run?.transactions.max(1.0);
    Ok(EventCounts {
        system_calls: all.system_calls / transactions,
        allocations: all.allocations / transactions,
    })
}

/// Waits a little for what a run has left to do, such as replay, so that the next side does not pay for it.
pub async fn settle() -> anyhow::Result<()> {
    // The first line of /proc/stat sums all processors. Its fourth number is idle time, and guests follow the eighth.
    let ticks = || -> anyhow::Result<(f64, f64)> {
        let text = std::fs::read_to_string("/proc/stat")?;
        let numbers: Vec<f64> =
            text.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<_, _>>()?;
        Ok((*numbers.get(3).context("a short /proc/stat")?, numbers.iter().sum()))
    };
    let began = Instant::now();
    while began.elapsed() < SETTLE_LIMIT {
        let (idle, all) = ticks()?;
        tokio::time::sleep(SETTLE_STEP).await;
        let (idle_now, all_now) = ticks()?;
        if idle_now - idle >= QUIET_SHARE * (all_now - all) {
            break;
        }
    }
    Ok(())
}
