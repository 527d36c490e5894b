//! Promise: sessions of common drivers, with their prepared statements and settings, survive a switchover
//! without an error, and a killed postmaster unless a request was in flight.
//!
//! All drivers run at once, through a node other than the primary's. Before that, the programs of
//! docs/examples.md run as printed. The quick size has psql, the Python drivers and JDBC, and no examples.

mod dump;
mod pgbench;
mod psql;

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver_programs::DriverPrograms;
use quorate_integration::sql::{TestSession, error_text};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, nemesis, size, wait, with_cluster,
};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const DRIVER_LIMIT: Duration = Duration::from_secs(120);
/// Limit for every session's first write, including compilation at startup.
const BEGIN_LIMIT: Duration = Duration::from_secs(60);
const SWITCH_LIMIT: Duration = Duration::from_secs(30);
/// How long drivers keep running after an event.
const TURNS: Duration = Duration::from_secs(2);
/// Sessions per driver.
const SESSIONS: u32 = 4;
/// A driver's sessions must average more turns than this.
const FEWEST_TURNS: u32 = 4;

#[derive(Clone, Debug, Default, Deserialize)]
struct Seen {
    begun: u32,
    alive: u32,
    turns: u32,
    /// Acknowledged rows.
    written: u32,
    /// By SQLSTATE, outside of transaction blocks and within.
    errors: BTreeMap<String, u32>,
    in_blocks: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Switchovers,
    LostPostmaster,
}

#[test]
fn sessions_of_drivers_outlive_a_switchover_and_a_postmaster() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let programs = runtime.block_on(DriverPrograms::prepare()).unwrap();
    with_cluster(ClusterOptions { nodes: size::pick(3, 4), ..ClusterOptions::default() }, async |cluster| {
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        if size::is_full() {
            let nodes: Vec<Endpoint> = cluster.nodes().iter().map(|node| node.app()).collect();
            eprint!("{}", programs.run_examples(&nodes, DRIVER_LIMIT).await?);
        }
        for event in [Event::Switchovers, Event::LostPostmaster] {
            let (drivers, rows) = clients_during(cluster, &programs, event).await?;
            for (driver, seen) in drivers {
                let rows = rows.get(&driver).copied().unwrap_or_default();
                eprintln!("{event:?}, {driver}: {seen:?}, {rows} rows");
                check(event, &driver, &seen, rows)
                    .with_context(|| format!("{event:?}, {driver}: {seen:?}, {rows} rows"))?;
            }
        }
        Ok(())
    });
}

fn check(event: Event, driver: &str, seen: &Seen, rows: u32) -> anyhow::Result<()> {
    ensure!(seen.begun == SESSIONS && seen.alive == seen.begun, "a session ended");
    ensure!(seen.turns > FEWEST_TURNS * seen.begun, "too few turns");
    let mut errors = seen.errors.iter().chain(&seen.in_blocks);
    if event == Event::Switchovers {
        ensure!(errors.next().is_none(), "a switchover caused errors");
    }
    // A statement in flight outside a block either failed for certain or has an unknown outcome.
    ensure!(
        seen.errors.keys().all(|code| code == "08007" || code == "40001"),
        "unexpected error outside a block"
    );
    // A block is lost with its backend, and a COMMIT's outcome is resolved. Two cases may stay unknown
    // (docs/connect.md): a pipelined COMMIT, and JDBC's batch of BEGIN and a first statement, which counts as
    // outside a block.
    let may_be_unknown = matches!(driver, "pipelines" | "JDBC");
    let expected = |code: &str| code == "40001" || may_be_unknown && code == "08007";
    ensure!(seen.in_blocks.keys().all(|code| expected(code)), "unexpected error in a block");
    let error_count: u32 = seen.errors.values().chain(seen.in_blocks.values()).sum();
    ensure!(error_count <= seen.begun, "more errors than sessions");
    let unknown: u32 = [&seen.errors, &seen.in_blocks].iter().filter_map(|errors| errors.get("08007")).sum();
    ensure!(
        (seen.written..=seen.written + unknown).contains(&rows),
        "the rows contradict the acknowledgements"
    );
    Ok(())
}

/// Runs the drivers during `event`. Returns their reports and their row counts.
async fn clients_during(
    cluster: &Cluster,
    programs: &DriverPrograms,
    event: Event,
) -> anyhow::Result<(BTreeMap<String, Seen>, BTreeMap<String, u32>)> {
    let entry = entry(cluster).await?;
    let observer = entry.session().await?;
    observer.run("DROP TABLE IF EXISTS turns").await?;
    observer
        .run("CREATE TABLE turns (driver text, session int, turn int, step text, PRIMARY KEY (driver, session, turn, step))")
        .await?;
    let with_pgbench = size::is_full();
    if with_pgbench {
        pgbench::prepare(&entry).await?;
    }
    let directory = tempfile::tempdir()?;
    let stop = directory.path().join("stop");
    let url = entry.url();
    let programs_said =
        futures::future::try_join_all(programs.all.iter().map(|p| p.run(&url, &stop, DRIVER_LIMIT)));
    let expected = 1 + programs.all.iter().map(|p| p.drivers.len()).sum::<usize>();
    let meanwhile = async {
        let happened = async {
            at_work(&observer, expected, 1).await?;
            if with_pgbench {
                pgbench::during(&entry, &observer, event, happen(cluster, event)).await
            } else {
                happen(cluster, event).await.map(drop)
            }
        };
        let happened = happened.await;
        tokio::time::sleep(TURNS).await;
        // A slow machine takes longer for the turns that `check` demands. One of them may have an unknown outcome.
        let turned = at_work(&observer, expected, FEWEST_TURNS + 2).await;
        std::fs::write(&stop, "")?;
        happened.and(turned)
    };
    let (output, psql, happened) = tokio::join!(programs_said, psql::sessions(&entry, &stop), meanwhile);
    let mut all = BTreeMap::from([("psql".to_owned(), psql?)]);
    for output in output? {
        let seen: BTreeMap<String, Seen> = serde_json::from_str(&output).with_context(|| output)?;
        all.extend(seen);
    }
    happened?;
    let rows = observer.rows("SELECT driver, count(*) FROM turns GROUP BY driver").await?;
    let count = |row: &Vec<Option<String>>| Some((row[0].clone()?, row[1].as_ref()?.parse().ok()?));
    Ok((all, rows.iter().filter_map(count).collect()))
}

/// A client port that is not the primary's.
async fn entry(cluster: &Cluster) -> anyhow::Result<Endpoint> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let entry = cluster.others(&view.primary()?.node).into_iter().next().context("another node")?;
    Ok(entry.app())
}

/// Waits until every session of this many drivers has written in that many turns.
async fn at_work(observer: &TestSession, drivers: usize, turns: u32) -> anyhow::Result<()> {
    let began = Instant::now();
    let expected = drivers * SESSIONS as usize;
    let query = &format!(
        "SELECT count(*) FROM (SELECT FROM turns WHERE step = 'in a block' \
        GROUP BY driver, session HAVING count(*) >= {turns}) sessions"
    );
    wait::until(&format!("{expected} sessions at work"), BEGIN_LIMIT, async || {
        let found = observer.value(query).await.map_err(|error| anyhow::anyhow!(error_text(&error)))?;
        Ok(if found == Some(expected.to_string()) { Ok(()) } else { Err(found) })
    })
    .await?;
    eprintln!("{expected} sessions at turn {turns} after {:.1} s", began.elapsed().as_secs_f64());
    Ok(())
}

/// Causes the event and returns its start time.
async fn happen(cluster: &Cluster, event: Event) -> anyhow::Result<Instant> {
    match event {
        Event::Switchovers => switch_twice(cluster).await,
        Event::LostPostmaster => kill_postmaster(cluster).await,
    }
}

async fn switch_twice(cluster: &Cluster) -> anyhow::Result<Instant> {
    let mut began = None;
    for _ in 0..2 {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.primary()?.node.clone();
        let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
        let admin = cluster.admin().await?;
        began.get_or_insert_with(Instant::now);
        admin.run_operation(&order, SWITCH_LIMIT).await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.primary()?.node.clone();
        ensure!(before != after, "the primary stayed on {before}");
    }
    began.context("no switchover")
}

async fn kill_postmaster(cluster: &Cluster) -> anyhow::Result<Instant> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let lost = view.primary()?.node.clone();
    let harm = nemesis::kill_postmaster(view.primary()?)?;
    cluster.wait_failover(DEMO_DATABASE, &lost, SWITCH_LIMIT).await?;
    Ok(harm.at)
}
