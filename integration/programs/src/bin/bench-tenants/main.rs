//! Many tenants on three nodes: applies the example unit, migrates, wakes and uses them, and replaces a node.

mod awake;
mod tenants;

use anyhow::{Context, ensure};
use clap::Parser;
use quorate_integration::gaps::Distribution;
use quorate_integration::{AdminClient, Cluster, ClusterOptions, document, harness, nemesis, scratch, size};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tenants::BenchTenants;
use tokio::time::sleep;

/// Three replicas with their WAL, and a margin.
const TENANT_BYTES: u64 = 170 << 20;
/// Of the times in /proc, on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;
const IDLE_TIME: Duration = Duration::from_secs(20);
/// Without one more database that sleeps.
const STALL_LIMIT: Duration = Duration::from_secs(180);

#[derive(Debug, Parser)]
#[command(about = "Measures deployment units and sleep with many tenants")]
struct Args {
    /// The default is 1,000, or as many as the disk holds.
    #[arg(long)]
    tenants: Option<usize>,
    /// Measures so many awake databases instead, for example 3,30,100.
    #[arg(long, value_delimiter = ',', conflicts_with = "tenants")]
    awake: Vec<usize>,
    /// The previous release's daemon, to measure beside this one.
    #[arg(long, requires = "awake")]
    base: Option<PathBuf>,
    /// How long they are used. A node is lost halfway.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Overwrites this file with the table, the date and the hardware.
    #[arg(long)]
    document: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    harness::run_program(run(Args::parse()))
}

/// Until every tenant sleeps with three replicas, none of them on `lost`.
async fn all_asleep(admin: &AdminClient, count: usize, lost: &str) -> anyhow::Result<()> {
    let (mut most, mut since) = (0, Instant::now());
    loop {
        let rows = admin.databases().await?;
        let is_whole = |nodes: Vec<&str>| nodes.len() == 3 && !nodes.contains(&lost);
        let asleep = rows.iter().filter(|row| {
            row.phase == "asleep"
                && is_whole(row.secondaries.split(',').chain(row.primary.as_deref()).collect())
        });
        let asleep = asleep.count();
        if asleep == count {
            return Ok(());
        }
        if asleep > most {
            (most, since) = (asleep, Instant::now());
            eprintln!("{asleep} of {count} sleep with three replicas");
        }
        ensure!(
            since.elapsed() < STALL_LIMIT,
            "{asleep} of {count} sleep: {:?}",
            admin.rows("SHOW STATUS").await?
        );
        sleep(Duration::from_secs(3)).await;
    }
}

/// The processor time in seconds and the resident memory in bytes.
fn usage(pid: u32) -> anyhow::Result<(f64, f64)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = Vec::from_iter(stat.rsplit_once(") ").context("no name")?.1.split(' '));
    let resident_kib = awake::number_after(&format!("/proc/{pid}/status"), "VmRSS:")?;
    let field = |at: usize| fields[at].parse::<f64>();
    Ok(((field(11)? + field(12)?) / TICKS_PER_SECOND, resident_kib * 1024.0))
}

/// Of the daemon that takes most.
async fn idle_cost(cluster: &Cluster) -> anyhow::Result<String> {
    let all = || cluster.nodes().iter().map(|node| usage(node.pid)).collect::<anyhow::Result<Vec<_>>>();
    sleep(IDLE_TIME / 4).await;
    let before = all()?;
    sleep(IDLE_TIME).await;
    let after = all()?;
    let seconds = before.iter().zip(&after).map(|(before, after)| after.0 - before.0).fold(0.0, f64::max);
    let bytes = after.iter().map(|(_, bytes)| *bytes).fold(0.0, f64::max);
    Ok(format!("{:.0} MB, {:.1} % of a core", bytes / 1e6, 100.0 * seconds / IDLE_TIME.as_secs_f64()))
}

fn spread(times: Vec<Duration>) -> String {
    let all = Distribution::of(times);
    format!(
        "median {:.2} s, p99 {:.2} s, of {}",
        all.quantile(0.5).as_secs_f64(),
        all.quantile(0.99).as_secs_f64(),
        all.count()
    )
}

async fn measure(
    cluster: &mut Cluster,
    count: usize,
    seconds: u64,
    tell: &mut impl FnMut(String, String),
) -> anyhow::Result<()> {
    let (admin, seed) = (cluster.admin().await?, size::seed());
    eprintln!("QUORATE_SEED={seed}");
    let (mut tenants, mut random) = (BenchTenants::new(cluster)?, StdRng::seed_from_u64(seed));
    let tenth = tenants.apply(count / 10).await?;
    let all = tenth + tenants.apply(count).await?;
    tell(
        format!("Creating {} tenants, and {count}", count / 10),
        format!("{tenth:.0} s and {all:.0} s: {:.1} times as long", all / tenth),
    );
    let users = admin
        .rows("SHOW NODES")
        .await?
        .iter()
        .map(|row| row.text("users"))
        .collect::<anyhow::Result<Vec<_>>>()?;
    tell("System users on each node".to_owned(), users.join(", "));
    all_asleep(&admin, count, "").await?;
    tell("A daemon, with all asleep".to_owned(), idle_cost(cluster).await?);
    tell("Login and first commit after sleep".to_owned(), spread(tenants.first_commits(&mut random).await?));
    tell("Migrating all".to_owned(), format!("{:.0} s", tenants.migrate().await?));
    all_asleep(&admin, count, "").await?;

    let (lost, half) = (cluster.nodes()[2].clone(), Duration::from_secs(seconds) / 2);
    let lose = async {
        sleep(half).await;
        nemesis::kill_node(cluster, &lost.name).map(drop)
    };
    let ((visits, commits), ()) = tokio::try_join!(tenants.use_at_random(2 * half, &mut random), lose)?;
    tell(
        format!("20 at a time for {seconds} s, with a node lost"),
        format!("{visits} visits, {commits} commits"),
    );
    nemesis::empty(&lost.data_dir)?;
    let began = Instant::now();
    cluster.join_node("n4", "fd4").await?;
    all_asleep(&admin, count, &lost.name).await?;
    tell(
        "Rebuilding every third replica on a new node".to_owned(),
        format!("{:.0} s", began.elapsed().as_secs_f64()),
    );
    tenants.verify().await?;
    tell("Lost commits, migrations or tenants".to_owned(), "none".to_owned());
    Ok(())
}

async fn run(args: Args) -> anyhow::Result<()> {
    let began = Instant::now();
    let report = if args.awake.is_empty() {
        sleeping_table(&args).await?
    } else {
        awake::table(&args.awake, args.base).await?
    };
    args.document.map_or(Ok(()), |path| document::write(&path, &report, "a release build", began.elapsed()))
}

async fn sleeping_table(args: &Args) -> anyhow::Result<String> {
    let disk = Path::new(scratch::ON_DISK);
    let free = rustix::fs::statvfs(disk)?;
    let room = (free.f_bavail * free.f_frsize / TENANT_BYTES) as usize;
    let count = args.tenants.unwrap_or(room.min(1_000)) / 10 * 10;
    ensure!(
        (10..=room).contains(&count),
        "{} has room for {room} tenants, and 10 are the least",
        disk.display()
    );
    let mut cluster =
        Cluster::start_in(disk, ClusterOptions { nodes: 3, ..ClusterOptions::default() }).await?;
    let mut report = format!("| {count} tenants on three nodes | |\n|---|---|\n");
    let mut tell = |what: String, figure: String| {
        println!("{what}: {figure}");
        report += &format!("| {what} | {figure} |\n");
    };
    if let Err(error) = measure(&mut cluster, count, args.seconds, &mut tell).await {
        cluster.show_logs();
        return Err(error);
    }
    cluster.stop().await?;
    Ok(report)
}
