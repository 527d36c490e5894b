//! Measures reading sessions: beside a plain standby behind PgBouncer, with all nodes at work, and in a failover.

use crate::cpu_quota::CpuQuota;
use crate::table::table;
use crate::work::settle;
use crate::work_report::median;
use anyhow::{Context, ensure};
use futures::future::try_join_all;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::ratio::Ratio;
use quorate_integration::sql::TestSession;
use quorate_integration::{Cluster, DEMO_DATABASE, Endpoint, copies, nemesis, pgbench, ports, proxies, wait};
use std::time::{Duration, Instant};

const READING_NAME: &str = "app~read";
const CLIENTS: usize = 16;
const SCALE: u32 = 2;
const READS_AFTER_COMMIT: usize = 2_000;
/// Between the commits of the writer that some runs have beside them.
const WRITER_PAUSE: Duration = Duration::from_millis(5);
const HEAVY_READ: &str = "SELECT count(DISTINCT aid % 1000) FROM pgbench_accounts WHERE aid <= 20000";
const HEAVY_CLIENTS: usize = 6;
/// The rest of the machine is left to the clients.
const NODES_SHARE: f64 = 0.75;
const COUNT_UP: &str = "UPDATE counter SET n = n + 1 RETURNING n";

/// A way to write, and a way to read from a standby in each pool mode.
struct ReadSide {
    writes: Endpoint,
    reads: [Endpoint; 2],
}

pub struct ReadsPlan {
    pub seconds: u64,
    pub turns: u32,
}

/// Returns the tables.
pub async fn measure(
    cluster: &Cluster,
    settings: &[(String, String)],
    plan: &ReadsPlan,
) -> anyhow::Result<String> {
    set(cluster, "secondary_reads = 'on'").await?;
    let plain = PlainCluster::start(settings).await?;
    let sides = [behind_pgbouncer(&plain)?, quorate(cluster).await?];
    for side in &sides {
        pgbench::fill(&side.writes.url(), SCALE).await?;
        side.writes.session().await?.run("CREATE TABLE counter AS SELECT 0 AS n").await?;
    }
    let mut report = table(["Reads by key, 16 clients", "Standby, a second", "Quorate", "Ratio"], 1);
    for (at, mode) in ["session", "transaction"].into_iter().enumerate() {
        set(cluster, &format!("pool_mode = '{mode}'")).await?;
        for has_writer in [false, true] {
            let name = format!("{mode} mode{}", if has_writer { ", beside a writer" } else { "" });
            eprintln!("reads in {name}");
            let run = async |side: usize| throughput(&sides[side], at, has_writer, plan.seconds).await;
            report.add_row(compare(&name, plan.turns, run).await?);
        }
    }
    set(cluster, "pool_mode = 'session'").await?;
    let [standby, ours] = [stale_reads(&sides[0]).await?, stale_reads(&sides[1]).await?];
    ensure!(ours == 0, "{ours} of Quorate's reads were stale");
    let stale = format!(
        "Of {READS_AFTER_COMMIT} reads right after a commit, {standby} were stale on the standby, and {ours} on Quorate."
    );
    drop(plain);
    Ok(format!(
        "{report}\n\n{stale}\n\n{}\n\n{}",
        heavy_reads(cluster, plan).await?,
        failovers(cluster, plan).await?
    ))
}

async fn set(cluster: &Cluster, setting: &str) -> anyhow::Result<()> {
    cluster.admin().await?.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET {setting}")).await.map(drop)
}

fn behind_pgbouncer(plain: &PlainCluster) -> anyhow::Result<ReadSide> {
    let standby = format!("host={} port={} dbname=app", plain.sockets().display(), plain.port + 1);
    let databases = format!("app = {standby}\npooled = {standby} pool_mode=transaction");
    let port = ports::free_one()?;
    proxies::pgbouncer(plain.sockets(), port, "demo", &databases, "default_pool_size = 20")?;
    Ok(ReadSide {
        writes: plain.endpoint(),
        reads: ["app", "pooled"].map(|name| Endpoint::new(port, "demo", "demo", name)),
    })
}

/// Like PgBouncer, the readers' entry node is on the secondary's machine.
async fn quorate(cluster: &Cluster) -> anyhow::Result<ReadSide> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let secondary = view.secondaries().next().context("no secondary")?;
    let reads = cluster.node(&secondary.node)?.app().with_database(READING_NAME);
    Ok(ReadSide { writes: cluster.node(&view.primary()?.node)?.app(), reads: [reads.clone(), reads] })
}

/// Runs two sides in turns, and returns a row with their medians and the second one's ratio.
async fn compare(
    name: &str,
    turns: u32,
    run: impl AsyncFn(usize) -> anyhow::Result<f64>,
) -> anyhow::Result<[String; 4]> {
    let mut runs = [Vec::new(), Vec::new()];
    for turn in 0..turns as usize {
        for side in [turn % 2, (turn + 1) % 2] {
            settle().await?;
            runs[side].push(run(side).await?);
        }
    }
    let ratio = Ratio::of_turns(runs[1].iter().zip(&runs[0]).map(|(second, first)| second / first));
    let [first, second] = runs.map(|all| format!("{:.0}", median(all)));
    Ok([name.to_owned(), first, second, ratio.to_string()])
}

async fn session_on_standby(reads: &Endpoint) -> anyhow::Result<TestSession> {
    wait::until("a session on a standby", HEAL_LIMIT, async || {
        let session = reads.session().await?;
        let is_there =
            session.value("SELECT pg_is_in_recovery() FROM counter").await?.as_deref() == Some("t");
        Ok(is_there.then_some(session).ok_or(()))
    })
    .await
}

async fn throughput(side: &ReadSide, mode: usize, has_writer: bool, seconds: u64) -> anyhow::Result<f64> {
    drop(session_on_standby(&side.reads[mode]).await?);
    let url = side.reads[mode].url();
    tokio::select! {
        run = pgbench::run(&url, &["-S", "-j", "1", "--sampling-rate", "0.01"], CLIENTS, seconds) => Ok(run?.tps),
        Err(error) = keep_writing(&side.writes), if has_writer => Err(error),
    }
}

async fn keep_writing(writes: &Endpoint) -> anyhow::Result<!> {
    let writer = writes.session().await?;
    loop {
        writer.run(COUNT_UP).await?;
        tokio::time::sleep(WRITER_PAUSE).await;
    }
}

async fn stale_reads(side: &ReadSide) -> anyhow::Result<usize> {
    let writer = side.writes.session().await?;
    let reader = session_on_standby(&side.reads[0]).await?;
    let mut stale = 0;
    for _ in 0..READS_AFTER_COMMIT {
        stale += usize::from(writer.value(COUNT_UP).await? != reader.value("SELECT n FROM counter").await?);
    }
    Ok(stale)
}

/// Two secondaries can at most double the work, so a third of the clients stay on the primary with ordinary sessions.
async fn heavy_reads(cluster: &Cluster, plan: &ReadsPlan) -> anyhow::Result<String> {
    eprintln!("heavy reads");
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let primary = cluster.node(&view.primary()?.node)?;
    let readers =
        cluster.others(&primary.name).into_iter().map(|node| node.app().with_database(READING_NAME));
    let ways = [vec![primary.app()], Vec::from_iter(readers.chain([primary.app()]))];
    let cores = std::thread::available_parallelism()?.get() as f64 * NODES_SHARE / 3.0;
    let mut quotas = Vec::new();
    for node in cluster.nodes() {
        quotas.push(CpuQuota::new(
            &node.name,
            cores,
            cluster.processes_of(&node.name)?.iter().map(|one| one.pid),
        )?);
    }
    let script = tempfile::NamedTempFile::new()?;
    std::fs::write(&script, HEAVY_READ)?;
    let args = ["-f", &script.path().to_string_lossy()];
    let run = async |side: usize| {
        let urls = Vec::from_iter(ways[side].iter().map(Endpoint::url));
        let runs = urls.iter().map(|url| pgbench::run(url, &args, HEAVY_CLIENTS / urls.len(), plan.seconds));
        anyhow::Ok(try_join_all(runs).await?.iter().map(|run| run.tps).sum())
    };
    let mut report = table(["Heavy reads", "The primary alone, a second", "All three replicas", "Ratio"], 1);
    report.add_row(compare(&format!("{cores:.2} cores for each node"), plan.turns, run).await?);
    for quota in &quotas {
        ensure!(quota.has_throttled()?, "a node has never reached its share of CPU");
    }
    Ok(report.to_string())
}

async fn failovers(cluster: &Cluster, plan: &ReadsPlan) -> anyhow::Result<String> {
    eprintln!("failovers with stuck readers");
    let mut report = table(["Failover", "Without readers, ms", "With stuck readers", "Ratio"], 1);
    let run = async |side: usize| failover_ms(cluster, side == 1).await;
    report.add_row(compare("from the kill to the next commit", plan.turns, run).await?);
    Ok(report.to_string())
}

/// The primary dies right after a lock, for which replay waits on each secondary whose reader does not read its result.
async fn failover_ms(cluster: &Cluster, has_stuck_readers: bool) -> anyhow::Result<f64> {
    const IS_STUCK: &str = "SELECT count(*)::text FROM pg_stat_activity WHERE wait_event = 'ClientWrite'";
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let mut stuck = Vec::new();
    for secondary in view.secondaries().filter(|_| has_stuck_readers) {
        let reads = cluster.node(&secondary.node)?.app().with_database(READING_NAME);
        let stick = async || {
            let reader = session_on_standby(&reads).await?;
            let unread =
                reader.client.simple_query_raw("SELECT generate_series(1, 1e9) FROM pgbench_tellers").await?;
            let is_stuck = async || {
                Ok((copies::query(secondary, "app", IS_STUCK).await? != "0").then_some(()).ok_or(()))
            };
            Ok(wait::until("it is stuck", Duration::from_secs(10), is_stuck).await.map(|()| (reader, unread)))
        };
        stuck.push(wait::until("a stuck reader on each secondary", HEAL_LIMIT, stick).await?);
    }
    let writer = cluster.others(&view.primary()?.node)[0].app().session().await?;
    writer.run(&format!("BEGIN; LOCK pgbench_tellers; {COUNT_UP}; COMMIT")).await?;
    let began = Instant::now();
    nemesis::kill_postmaster(view.primary()?)?;
    // The first attempt may still have gone to the dead primary.
    if writer.run(COUNT_UP).await.is_err() {
        writer.run(COUNT_UP).await?;
    }
    Ok(began.elapsed().as_secs_f64() * 1e3)
}
