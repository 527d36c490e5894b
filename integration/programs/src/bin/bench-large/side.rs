//! The clusters that are measured, and what each event does to them.

use crate::LargeArgs;
use anyhow::{Context, ensure};
use clap::ValueEnum;
use quorate_integration::admin::{DatabaseView, ReplicaRow};
use quorate_integration::patroni::{Patroni, Times};
use quorate_integration::process::{self, OsProcess};
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, copies, logs, nemesis, wait};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// For any one step.
pub const LIMIT: Duration = Duration::from_secs(1_200);
const STEADY: Duration = Duration::from_secs(30);
const LINK_DELAY: Duration = Duration::from_millis(2);
/// What a daemon logs after pg_rewind.
const REWIND_DONE: &str = ": rewound ";
/// Of both systems.
const PARAMETERS: [(&str, &str); 2] = [("shared_buffers", "512MB"), ("max_wal_size", "2GB")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BenchSetup {
    Fast,
    /// Slow flushes, and delay between the nodes.
    Slow,
    Patroni,
}

impl BenchSetup {
    pub fn name(self, args: &LargeArgs) -> String {
        match self {
            BenchSetup::Fast => "Quorate".to_owned(),
            BenchSetup::Slow => {
                format!("Quorate, flushes +{} ms, links +{} ms", args.flush_ms, LINK_DELAY.as_millis())
            }
            BenchSetup::Patroni => "Patroni".to_owned(),
        }
    }

    /// Patroni does not move replicas, and restarts a killed primary in place.
    pub fn has(self, event: BenchEvent) -> bool {
        self != BenchSetup::Patroni || !matches!(event, BenchEvent::Move | BenchEvent::Rewind)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BenchEvent {
    Nothing,
    Switchover,
    /// The killed primary needs a rewind only if it happens to have WAL that was not sent.
    Kill,
    /// The killed primary has such WAL.
    Rewind,
    Reboot,
    LostDisk,
    Move,
}

impl BenchEvent {
    pub fn name(self) -> &'static str {
        match self {
            BenchEvent::Nothing => "nothing",
            BenchEvent::Switchover => "switchover",
            BenchEvent::Kill => "kill -9 of the primary",
            BenchEvent::Rewind => "the same, with WAL that was not sent",
            BenchEvent::Reboot => "reboot of the primary's machine",
            BenchEvent::LostDisk => "a secondary loses its disk",
            BenchEvent::Move => "a secondary is moved",
        }
    }

    pub fn needs_copy(self) -> bool {
        matches!(self, BenchEvent::LostDisk | BenchEvent::Move)
    }
}

pub enum MeasuredCluster {
    Quorate(Box<Cluster>),
    Patroni(Patroni),
}

impl MeasuredCluster {
    pub async fn start(setup: BenchSetup, args: &LargeArgs) -> anyhow::Result<MeasuredCluster> {
        eprintln!("{}: starting", setup.name(args));
        if setup == BenchSetup::Patroni {
            let parameters = PARAMETERS.map(|(name, value)| (name.to_owned(), value.to_owned()));
            return Patroni::start(Times::MINIMUM, &parameters).await.map(MeasuredCluster::Patroni);
        }
        let is_slow = setup == BenchSetup::Slow;
        // The product's default, which the demo shortens.
        let settings = vec![("replace_after_s", "300".to_owned())];
        let options = ClusterOptions {
            settings,
            links: is_slow,
            link_delay: LINK_DELAY,
            slow_flushes: is_slow,
            ..ClusterOptions::default()
        };
        let cluster = Cluster::start(options).await?;
        let (admin, values) =
            (cluster.admin().await?, PARAMETERS.map(|(name, value)| format!("{name} = '{value}'")));
        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET ({})", values.join(", "))).await?;
        admin
            .until_row("SHOW PARAMETERS", &[("parameter", "shared_buffers"), ("state", "applied")], LIMIT)
            .await?;
        Ok(MeasuredCluster::Quorate(Box::new(cluster)))
    }

    /// Slows the disks, now that the data is loaded.
    pub async fn begin(&self, args: &LargeArgs) -> anyhow::Result<()> {
        self.wait_healthy().await?;
        match self {
            MeasuredCluster::Quorate(cluster) => cluster
                .slow_flushes()
                .map_or(Ok(()), |flushes| flushes.set(Duration::from_millis(args.flush_ms))),
            MeasuredCluster::Patroni(_) => Ok(()),
        }
    }

    pub async fn stop(self, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        match self {
            MeasuredCluster::Quorate(mut cluster) if outcome.is_err() => cluster.show_logs(),
            MeasuredCluster::Quorate(cluster) => {
                if let Ok(flushes) = cluster.slow_flushes() {
                    ensure!(flushes.count()? > 0, "no flush was slow");
                }
                cluster.stop().await?;
            }
            MeasuredCluster::Patroni(cluster) if outcome.is_err() => cluster.show_logs(),
            MeasuredCluster::Patroni(_) => {}
        }
        outcome
    }

    pub fn ports(&self, without: Option<&str>) -> Vec<Endpoint> {
        match self {
            MeasuredCluster::Quorate(cluster) => {
                cluster.others(without.unwrap_or_default()).iter().map(|n| n.app()).collect()
            }
            MeasuredCluster::Patroni(cluster) => cluster.clients(),
        }
    }

    /// Returns the primary's node.
    pub async fn wait_healthy(&self) -> anyhow::Result<String> {
        match self {
            MeasuredCluster::Quorate(cluster) => Ok(healthy(cluster).await?.primary()?.node.clone()),
            MeasuredCluster::Patroni(cluster) => cluster.wait_healthy_within(LIMIT).await,
        }
    }

    /// A count that grows by one with each full copy.
    pub fn full_copies(&self) -> anyhow::Result<usize> {
        match self {
            MeasuredCluster::Quorate(cluster) => Ok(count_in_logs(cluster, "taking a full copy")),
            MeasuredCluster::Patroni(cluster) => cluster.full_copies(),
        }
    }

    pub fn daemon_pids(&self) -> Vec<u32> {
        match self {
            MeasuredCluster::Quorate(cluster) => cluster.nodes().iter().map(|node| node.pid).collect(),
            MeasuredCluster::Patroni(_) => Vec::new(),
        }
    }

    pub fn daemon_kib(&self) -> u64 {
        largest_kib(&self.daemon_pids())
    }

    /// Returns how long the three copies took to return: since the event, or since the end of the reboot.
    pub async fn go_through(
        &mut self,
        event: BenchEvent,
        primary: &str,
        args: &LargeArgs,
    ) -> anyhow::Result<Option<Duration>> {
        if event == BenchEvent::Nothing {
            sleep(STEADY).await;
            return Ok(None);
        }
        let away = Duration::from_secs(if event == BenchEvent::Reboot { args.reboot } else { 0 });
        let began = Instant::now();
        match self {
            MeasuredCluster::Quorate(cluster) => quorate(cluster, event, away).await?,
            MeasuredCluster::Patroni(cluster) => patroni(cluster, event, primary, away).await?,
        }
        Ok(Some(began.elapsed().saturating_sub(away)))
    }
}

fn count_in_logs(cluster: &Cluster, text: &str) -> usize {
    let logs =
        logs::find(cluster.directory()).into_iter().filter_map(|log| std::fs::read_to_string(log).ok());
    logs.map(|log| log.matches(text).count()).sum()
}

async fn healthy(cluster: &Cluster) -> anyhow::Result<DatabaseView> {
    cluster.wait_healthy(DEMO_DATABASE, 3, LIMIT).await
}

async fn quorate(cluster: &mut Cluster, event: BenchEvent, away: Duration) -> anyhow::Result<()> {
    let (before, admin) = (healthy(cluster).await?, cluster.admin().await?);
    let (primary, secondary) = (before.primary()?, before.secondaries().next().context("no secondary")?);
    let rewinds = count_in_logs(cluster, REWIND_DONE);
    match event {
        BenchEvent::Nothing => {}
        BenchEvent::Switchover => {
            admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), LIMIT).await?
        }
        BenchEvent::Kill => drop(nemesis::kill_postmaster(primary)?),
        BenchEvent::Rewind => kill_with_unsent_wal(primary).await?,
        BenchEvent::Reboot => {
            nemesis::kill_node(cluster, &primary.node)?;
            sleep(away).await;
            cluster.start_node(&primary.node).await?;
        }
        BenchEvent::LostDisk => drop(nemesis::lose_disk(secondary)?),
        BenchEvent::Move => {
            let spare = cluster.nodes().iter().find(|n| before.replicas.iter().all(|r| r.node != n.name));
            let (from, to) = (&secondary.node, &spare.context("no spare node")?.name);
            admin.run_operation(&format!("MOVE REPLICA {DEMO_DATABASE} FROM {from} TO {to}"), LIMIT).await?;
        }
    }
    wait::until("the event is noticed", LIMIT, async || {
        let now = cluster.admin().await?.database(DEMO_DATABASE).await?.row;
        Ok(if now.epoch == before.row.epoch { Err(now) } else { Ok(()) })
    })
    .await?;
    cluster.wait_caught_up(DEMO_DATABASE, 3, LIMIT).await?;
    ensure!(
        event != BenchEvent::Rewind || count_in_logs(cluster, REWIND_DONE) > rewinds,
        "pg_rewind has not run"
    );
    Ok(())
}

/// Stopping the walsenders keeps the writers' next commits on the primary.
async fn kill_with_unsent_wal(primary: &ReplicaRow) -> anyhow::Result<()> {
    const PIDS: &str = "SELECT string_agg(pid::text, ' ') FROM pg_stat_replication";
    const HAS_UNSENT: &str =
        "SELECT (pg_current_wal_flush_lsn() > max(sent_lsn) + 16384)::text FROM pg_stat_replication";
    let pids = copies::query(primary, "postgres", PIDS).await?;
    let senders = Vec::from_iter(pids.split(' ').filter_map(|pid| OsProcess::of(pid.parse().ok()?)));
    process::stop(&senders)?;
    wait::until("WAL that is not sent", LIMIT, async || {
        Ok((copies::query(primary, "postgres", HAS_UNSENT).await? == "true").then_some(()).ok_or(()))
    })
    .await?;
    nemesis::kill_postmaster(primary)?;
    process::kill(&senders)
}

async fn patroni(
    cluster: &mut Patroni,
    event: BenchEvent,
    leader: &str,
    away: Duration,
) -> anyhow::Result<()> {
    let copies = cluster.full_copies()?;
    match event {
        BenchEvent::Nothing | BenchEvent::Move | BenchEvent::Rewind => {}
        BenchEvent::Switchover => cluster.begin_switchover(leader).await?,
        BenchEvent::Kill => drop(cluster.kill_postmaster(leader)?),
        BenchEvent::Reboot => {
            cluster.kill_node(leader)?;
            sleep(away).await;
            cluster.start_node(leader)?;
        }
        BenchEvent::LostDisk => {
            cluster.lose_disk(leader)?;
            wait::until_true("a new copy", LIMIT, || cluster.full_copies().is_ok_and(|now| now > copies))
                .await?;
        }
    }
    // Its members report once in each loop, which takes a second.
    sleep(Duration::from_secs(2)).await;
    cluster.wait_healthy_within(LIMIT).await.map(drop)
}

/// Private memory, without the program's own pages.
fn largest_kib(pids: &[u32]) -> u64 {
    let of = |pid: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok())
    };
    pids.iter().filter_map(of).max().unwrap_or(0)
}

pub async fn watch_memory(pids: &[u32], peak_kib: &mut u64) -> ! {
    loop {
        *peak_kib = largest_kib(pids).max(*peak_kib);
        sleep(Duration::from_millis(500)).await;
    }
}
