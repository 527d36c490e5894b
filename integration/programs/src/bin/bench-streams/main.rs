//! A consumer's throughput beside PostgreSQL with two standbys, its pause at a failover, and the writers' at a major upgrade.

use anyhow::{Context, ensure};
use clap::Parser;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::gaps::{Acknowledged, Distribution};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::stream::{self, LedgerStream};
use quorate_integration::upgrade::client_programs_for;
use quorate_integration::{
    Cluster, ClusterOptions, Endpoint, Ledger, binaries, document, driver, harness, nemesis, scratch,
};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const DATABASE: &str = "demo.old";
const LIMIT: Duration = Duration::from_secs(600);
const SLOTS: [&str; 2] = ["near", "far"];
const BACKLOG: &str = "DO $$ BEGIN FOR n IN 1..5000 LOOP \
    INSERT INTO events SELECT n, repeat('x', 100) FROM generate_series(1, 100); COMMIT; END LOOP; END $$";
const KEYED_WRITES: &str = "INSERT INTO keyed SELECT n, repeat('x', 100) FROM generate_series(1, 100000) n; \
    UPDATE keyed SET body = body || 'y'; DELETE FROM keyed";
const BACKLOG_ROWS: f64 = 500_000.0;

#[derive(Debug, Parser)]
#[command(about = "Measures change streams and a major upgrade")]
struct Args {
    /// Of each kind of measurement but the upgrade.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Overwrites this file with the table, the date and the hardware.
    #[arg(long)]
    document: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    harness::run_program(run(Args::parse()))
}

/// The time in which a consumer reads one backlog through each of the ports.
async fn read_backlog(ports: &[&Endpoint]) -> anyhow::Result<Vec<Duration>> {
    let (session, mut times) = (ports[0].session().await?, Vec::new());
    session.run("CREATE TABLE events (n int, body text)").await?;
    for (slot, _) in SLOTS.iter().zip(ports) {
        session.run(&format!("SELECT pg_create_logical_replication_slot('{slot}', 'test_decoding')")).await?;
    }
    session.run(BACKLOG).await?;
    let end =
        session.value("SELECT pg_logical_emit_message(true, 'end', '')").await?.context("no position")?;
    for (slot, port) in SLOTS.iter().zip(ports) {
        let (mut command, began) = (stream::recvlogical(port, slot)?, Instant::now());
        command.args(["--start", "--no-loop", "--endpos", &end, "-f", "-"]).env("PGSSLMODE", "disable");
        let output = driver::run(command, "", LIMIT).await?;
        times.push(began.elapsed());
        ensure!(output.out.matches(": INSERT: ").count() as f64 == BACKLOG_ROWS, "{}", output.err);
    }
    let drop = "SELECT pg_sleep(1); SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE plugin = 'test_decoding'";
    session.run(drop).await?;
    session.run("DROP TABLE events").await.map(|()| times)
}

/// The bytes of WAL for writes that `wal_level = logical` makes larger.
async fn wal_bytes(port: &Endpoint) -> anyhow::Result<f64> {
    let session = port.session().await?;
    session.run("CREATE TABLE keyed (n int PRIMARY KEY, body text)").await?;
    let start = session.value("SELECT pg_current_wal_insert_lsn()").await?.context("no position")?;
    session.run(KEYED_WRITES).await?;
    let written = session.value(&format!("SELECT pg_current_wal_insert_lsn() - '{start}'")).await?;
    session.run("DROP TABLE keyed").await?;
    Ok(written.context("no difference")?.parse()?)
}

/// The longest pause of the writers, and that of the consumer, in each failover.
async fn failovers(
    cluster: &Cluster,
    ports: &[Endpoint],
    rounds: usize,
) -> anyhow::Result<[Distribution; 2]> {
    let (mut stream, mut windows) = (LedgerStream::create(&ports[0], "bench").await?, Vec::new());
    stream.start(ports, "bench");
    let ledger = Ledger::begin(LedgerPlan::over(ports, 4).without_readers()).await?;
    for _ in 0..rounds {
        let (view, from) = (cluster.wait_caught_up(DATABASE, 3, HEAL_LIMIT).await?, ledger.now());
        nemesis::kill_postmaster(view.primary()?)?;
        cluster.wait_failover(DATABASE, &view.primary()?.node, HEAL_LIMIT).await?;
        tokio::time::sleep(Duration::from_secs(8)).await;
        windows.push((from, ledger.now()));
    }
    let arrivals = Acknowledged::new(stream.arrivals().into_iter().map(|at| ledger.at(at)).collect());
    let verdict = ledger.end(&ports[0]).await?;
    verdict.verify()?;
    stream.verify(&ports[0]).await?;
    cluster.admin().await?.rows(&format!("DROP SLOT bench OF {DATABASE}")).await?;
    let pauses = |times: &Acknowledged| {
        Distribution::of(windows.iter().map(|(from, to)| times.longest(*from, *to).duration()))
    };
    Ok([pauses(&verdict.acks), pauses(&arrivals)])
}

async fn upgrade(cluster: &Cluster, ports: &[Endpoint]) -> anyhow::Result<Duration> {
    let ledger = Ledger::begin(LedgerPlan::over(ports, 4).without_readers()).await?;
    let line = format!("upgrade-database {DATABASE} --to 18 --pg-bin {}", client_programs_for(18)?.display());
    let output = driver::quorate(cluster.nodes()[0].admin, &line, LIMIT).await?;
    ensure!(output.success, "{output:?}");
    ledger.progress(100, HEAL_LIMIT).await?;
    let verdict = ledger.end(&ports[0]).await?;
    verdict.verify().map(|()| verdict.longest_gap().duration())
}

async fn run(args: Args) -> anyhow::Result<()> {
    let (began, disk, programs) =
        (Instant::now(), Path::new(scratch::ON_DISK), binaries::postgres_major(18)?);
    let options = ClusterOptions { nodes: 3, pg_bin: Some(programs), ..ClusterOptions::default() };
    let cluster = Cluster::start_in(disk, options).await?;
    cluster.admin().await?.run_operation(&format!("CREATE DATABASE {DATABASE} MAJOR 15"), HEAL_LIMIT).await?;
    let plain = wal_bytes(&PlainCluster::start_in(disk, &[]).await?.endpoint()).await?;
    let off = wal_bytes(&cluster.nodes()[0].app().with_database("old")).await? / plain;
    let ports = stream::enable(&cluster, DATABASE).await?;
    let on = wal_bytes(&ports[0]).await? / plain;
    let peer = PlainCluster::start_in(disk, &[("wal_level".into(), "logical".into())]).await?;
    peer.sql("app", "ALTER ROLE demo REPLICATION")?;

    let primary = cluster.wait_caught_up(DATABASE, 3, HEAL_LIMIT).await?.primary()?.node.clone();
    let at = cluster.nodes().iter().position(|node| node.name == primary).context("no primary")?;
    let mut times = [(); 3].map(|()| Distribution::new());
    for _ in 0..args.rounds {
        let ours = read_backlog(&[&ports[at], &ports[(at + 1) % ports.len()]]).await?;
        let all = read_backlog(&[&peer.endpoint()]).await?.into_iter().chain(ours);
        times.iter_mut().zip(all).for_each(|(times, time)| times.record(time));
    }
    drop(peer);
    let [direct, near, far] = times.map(|times| BACKLOG_ROWS / times.quantile(0.5).as_secs_f64());
    let pauses = failovers(&cluster, &ports, args.rounds).await?;
    let [writers, consumer] = pauses.map(|pauses| {
        format!("{:.2} / {:.2} s", pauses.quantile(0.5).as_secs_f64(), pauses.max().as_secs_f64())
    });
    let cutover = upgrade(&cluster, &ports).await?.as_secs_f64();
    cluster.stop().await?;

    let report = format!(
        "| Measure, in {} rounds | Result | Aim |\n|---|---|---|\n\
         | A backlog, read from PostgreSQL with two standbys | {direct:.0} rows/s | |\n\
         | Through the primary's node | {:.2} of that | 0.8 |\n\
         | Through another node | {:.2} of that | 0.8 |\n\
         | WAL with `logical` off, as a share of PostgreSQL's at `wal_level = replica` | {off:.2} | 1 |\n\
         | With `logical` on | {on:.2} | |\n\
         | The writers' pause at a killed primary, median / longest | {writers} | |\n\
         | The consumer's | {consumer} | 1 s more |\n\
         | The writers' longest pause in one upgrade from 15 to 18 | {cutover:.2} s | 2 s |\n",
        args.rounds,
        near / direct,
        far / direct,
    );
    println!("{report}");
    args.document
        .map_or(Ok(()), |path| document::write(&path, &report, "its pg_recvlogical", began.elapsed()))
}
