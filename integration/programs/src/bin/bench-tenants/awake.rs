//! Measures the creation, idleness, failover and cold start of many databases that stay awake.

use anyhow::{Context, ensure};
use quorate_integration::density::{IDLE_AFTER, create_all, primaries};
use quorate_integration::fleet_load::FleetLoad;
use quorate_integration::{Cluster, ClusterOptions, nemesis, process, scratch, wait};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Each creation takes one of a database's connections.
const LARGEST_BURST: usize = 50;
/// The previous release is not measured with more.
const MOST_FOR_BASE: usize = 30;
const SAMPLE_TIME: Duration = Duration::from_secs(15);
const SETTLE_TIME: Duration = Duration::from_secs(5);
const RECOVERY_LIMIT: Duration = Duration::from_secs(600);

/// The rows of one cluster's column.
#[derive(Default)]
struct Figures(Vec<(&'static str, String)>);

impl Figures {
    fn add(&mut self, what: &'static str, figure: String) {
        println!("{what}: {figure}");
        self.0.push((what, figure));
    }
}

/// Returns a table with a column for each count, and one more for the daemon `base`.
pub async fn table(counts: &[usize], base: Option<PathBuf>) -> anyhow::Result<String> {
    let mut columns = Vec::new();
    for &count in counts {
        ensure!(count >= 3, "3 databases are the least");
        for first in [None].into_iter().chain(base.clone().filter(|_| count <= MOST_FOR_BASE).map(Some)) {
            let mut figures = Figures::default();
            figures.add(
                "Awake databases",
                format!("{count}{}", if first.is_some() { ", previous release" } else { "" }),
            );
            let options = ClusterOptions { nodes: 3, first, ..ClusterOptions::default() };
            let mut cluster = Cluster::start_in(Path::new(scratch::ON_DISK), options).await?;
            measure(&mut cluster, count, &mut figures).await.inspect_err(|_| cluster.show_logs())?;
            cluster.stop().await?;
            columns.push(figures.0);
        }
    }
    let line = |(row, (what, _)): (usize, &(&str, String))| {
        format!("| {what} | {} |\n", Vec::from_iter(columns.iter().map(|column| &*column[row].1)).join(" | "))
    };
    let mut lines = Vec::from_iter(columns.first().context("no counts")?.iter().enumerate().map(line));
    lines.insert(1, "|---".repeat(columns.len() + 1) + "|\n");
    Ok(lines.concat())
}

async fn measure(cluster: &mut Cluster, count: usize, figures: &mut Figures) -> anyhow::Result<()> {
    let names = Vec::from_iter((1..count).map(|number| format!("d{number}")));
    cluster.admin().await?.rows(&format!("ALTER SERVER demo SET max_databases = {count}")).await?;
    let alone = IdleCost::of(cluster).await?;
    figures.add("An idle daemon with one database", format!("{:.0} ms/s", alone.daemons_ms / 3.0));
    create(cluster, &names, figures).await?;
    let all = IdleCost::of(cluster).await?;
    let more = names.len() as f64;
    let each = [all.total_ms - alone.total_ms, all.daemons_ms - alone.daemons_ms].map(|ms| ms / more);
    figures.add(
        "Each further idle database, and the daemons' part",
        format!("{:.1} and {:.1} ms/s", each[0], each[1]),
    );
    figures.add("Memory of all three nodes", format!("{:.0} MB", all.memory_mb));
    lose_node_and_power(cluster, figures).await
}

async fn create(cluster: &Cluster, names: &[String], figures: &mut Figures) -> anyhow::Result<()> {
    let written_mb = || number_after("/proc/vmstat", "pgpgout").map(|kib| kib * 1024.0 / 1e6);
    rustix::fs::sync();
    let began = Instant::now();
    let before = written_mb()?;
    create_all(cluster, &names[..1]).await?;
    let took = began.elapsed();
    rustix::fs::sync();
    figures.add("One creation", format!("{}, {:.0} MB written", seconds(took), written_mb()? - before));

    let admin = cluster.admin().await?;
    let neighbour = FleetLoad::begin(cluster.nodes(), &["app".to_owned()]).await?;
    let began = Instant::now();
    let epoch = admin.database("demo.app").await?.row.epoch;
    for burst in names[1..].chunks(LARGEST_BURST) {
        create_all(cluster, burst).await?;
    }
    figures.add("Creating the others at once", seconds(began.elapsed()));
    let waited = seconds(neighbour.report(began).await?.stalls.max());
    let is_same = admin.database("demo.app").await?.row.epoch == epoch;
    figures.add("A working tenant's longest wait", waited + if is_same { "" } else { ", reconfigured" });
    figures.add("Primaries", primary_counts(cluster).await?);
    neighbour.end(&cluster.nodes()[0].app()).await?;
    cluster.nodes()[0].app().session().await?.run("DROP TABLE tally").await
}

async fn lose_node_and_power(cluster: &mut Cluster, figures: &mut Figures) -> anyhow::Result<()> {
    let mut led = Vec::from_iter(primaries(cluster).await?);
    led.sort_by_key(|(_, names)| names.len());
    let (lost, moved) = led.pop().context("no nodes")?;
    let entries = cluster.others(&lost);
    let kept = Vec::from_iter(led.into_iter().flat_map(|(_, names)| names));
    let loads = [FleetLoad::begin(&entries, &moved).await?, FleetLoad::begin(&entries, &kept).await?];
    sleep(SETTLE_TIME).await;
    let began = nemesis::kill_node(cluster, &lost)?.at;
    loads.iter().for_each(FleetLoad::hurry);
    sleep(SETTLE_TIME).await;
    let took = seconds(loads[0].report(began).await?.all_wrote_after);
    figures.add("A node is lost, until its last primary commits", format!("{took} for {}", moved.len()));
    figures.add("The other databases' longest wait", seconds(loads[1].report(began).await?.stalls.max()));
    figures.add("Primaries then", primary_counts(cluster).await?);

    cluster.start_node(&lost).await?;
    let admin = cluster.admin().await?;
    wait::until("three healthy replicas of all", RECOVERY_LIMIT, async || {
        sleep(Duration::from_secs(1)).await;
        let healthy = admin.replicas().await?.iter().filter(|replica| replica.is_healthy()).count();
        Ok((healthy == 3 * (moved.len() + kept.len())).then_some(()).ok_or(healthy))
    })
    .await?;
    cluster.kill_everything()?;
    let began = Instant::now();
    for node in cluster.nodes().to_vec() {
        cluster.launch_node(&node.name)?;
    }
    let mut took = Duration::ZERO;
    for load in &loads {
        took = took.max(
            wait::until("commits", RECOVERY_LIMIT, async || Ok(load.report(began).await))
                .await?
                .all_wrote_after,
        );
    }
    figures.add("All processes are killed and started, until all commit", seconds(took));
    for load in loads {
        load.end(&entries[0].app()).await?;
    }
    Ok(())
}

struct IdleCost {
    /// Processor time a second, with that of children that have ended.
    total_ms: f64,
    daemons_ms: f64,
    /// Shared pages count once.
    memory_mb: f64,
}

impl IdleCost {
    async fn of(cluster: &Cluster) -> anyhow::Result<IdleCost> {
        sleep(IDLE_AFTER + 2 * SETTLE_TIME).await;
        let all = || process::under(cluster.directory()).into_iter().map(|process| process.pid);
        let sample = || {
            [
                all().filter_map(cpu_ms).sum::<f64>(),
                cluster.nodes().iter().filter_map(|node| cpu_ms(node.pid)).sum(),
            ]
        };
        let before = sample();
        sleep(SAMPLE_TIME).await;
        let after = sample();
        let [total_ms, daemons_ms] = [0, 1].map(|at| (after[at] - before[at]) / SAMPLE_TIME.as_secs_f64());
        let kib: f64 = all().flat_map(|pid| number_after(&format!("/proc/{pid}/smaps_rollup"), "Pss:")).sum();
        Ok(IdleCost { total_ms, daemons_ms, memory_mb: kib * 1024.0 / 1e6 })
    }
}

/// `None` if the process has ended, and so counts for its parent.
fn cpu_ms(pid: u32) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let ticks: f64 = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(4).flat_map(str::parse::<f64>).sum();
    Some(1_000.0 * ticks / super::TICKS_PER_SECOND)
}

pub fn number_after(path: &str, label: &str) -> anyhow::Result<f64> {
    let text = std::fs::read_to_string(path)?;
    let number = text.split_whitespace().skip_while(|word| *word != label).nth(1);
    Ok(number.with_context(|| format!("{path} lacks {label}"))?.parse()?)
}

async fn primary_counts(cluster: &Cluster) -> anyhow::Result<String> {
    Ok(Vec::from_iter(primaries(cluster).await?.values().map(|led| led.len().to_string())).join(", "))
}

fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}
