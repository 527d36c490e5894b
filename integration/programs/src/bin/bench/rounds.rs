//! Benchmark rounds for Quorate and Patroni. Each injects one fault into a healthy database under load.

use anyhow::Context;
use quorate_integration::admin::DatabaseView;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::gaps::Micros;
use quorate_integration::ledger::{LedgerPlan, LedgerVerdict, Style};
use quorate_integration::patroni::Patroni;
use quorate_integration::{Cluster, DEMO_DATABASE, Endpoint, Ledger, nemesis, wait};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A longer outage fails the benchmark.
const OUTAGE_LIMIT: Duration = Duration::from_secs(120);
/// Commits before the fault, and after it until the round counts as over.
const COMMITS: u64 = 300;
const SWITCH_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum RoundKind {
    Postmaster,
    Node,
    Switchover,
    /// A switchover under [`Load::of_every_kind`].
    Busy,
    /// The same with transaction pooling.
    Sharing,
    Suspicion,
}

impl RoundKind {
    /// In table order.
    pub const ALL: [RoundKind; 6] = [
        RoundKind::Postmaster,
        RoundKind::Node,
        RoundKind::Switchover,
        RoundKind::Busy,
        RoundKind::Sharing,
        RoundKind::Suspicion,
    ];
    pub const UNDER_SIMPLE_LOAD: [RoundKind; 4] =
        [RoundKind::Postmaster, RoundKind::Node, RoundKind::Switchover, RoundKind::Suspicion];
    /// Patroni has no equivalent of a false suspicion: its leader lock either expires or holds.
    pub const OF_PATRONI: [RoundKind; 3] = [RoundKind::Postmaster, RoundKind::Node, RoundKind::Switchover];

    pub fn name(self) -> &'static str {
        match self {
            RoundKind::Postmaster => "primary's postmaster killed",
            RoundKind::Node => "primary's node lost",
            RoundKind::Switchover => "switchover",
            RoundKind::Busy => "switchover, writers of every kind",
            RoundKind::Sharing => "the same, pool_mode = 'transaction'",
            RoundKind::Suspicion => "false suspicion of a healthy primary",
        }
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Round {
    /// Longest time between two acknowledged commits around the fault.
    pub gap_ms: f64,
    pub acknowledged: usize,
    pub unknown: usize,
    pub lost: usize,
    /// Failed statements, unknown outcomes, dropped sessions and refused connections.
    pub errors: u64,
    /// Step durations from SHOW EVENTS, in milliseconds. Empty for Patroni.
    pub steps: BTreeMap<String, f64>,
}

impl Round {
    fn of(verdict: &LedgerVerdict, at: Micros, until: Micros) -> Round {
        let gap_ms = verdict.acks.longest(at, until).duration().as_secs_f64() * 1000.0;
        Round { gap_ms, ..Round::default() }
    }

    fn counts(&mut self, verdict: &LedgerVerdict) -> anyhow::Result<()> {
        let sessions: u64 = verdict.dropped.values().chain(verdict.refused.values()).sum();
        self.acknowledged = verdict.acknowledged;
        self.unknown = verdict.unknown_count();
        self.lost = verdict.lost.len() + verdict.failed_but_present.len() + verdict.invented.len();
        self.errors = sessions + u64::try_from(verdict.failed_count() + verdict.unknown_count())?;
        Ok(())
    }
}

impl std::fmt::Display for Round {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.0} ms, {} errors", self.gap_ms, self.errors)?;
        self.steps.iter().try_for_each(|(step, ms)| write!(f, ", {step} {ms:.0}"))
    }
}

/// The writers of a round.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub clients: usize,
    pub styles: &'static [Style],
    /// Pause after each reply.
    pub pace: Duration,
}

impl Load {
    /// One writer for each pair of node and style. Transactions take less than 100 ms.
    pub fn of_every_kind(nodes: usize) -> Load {
        // Cycling through nodes and styles yields every pair if their counts are coprime.
        Load { clients: nodes * Style::BRIEF.len(), styles: &Style::BRIEF, pace: Duration::from_millis(5) }
    }

    /// Starts the writers and waits for their first commits.
    async fn begin(self, ports: &[Endpoint]) -> anyhow::Result<Ledger> {
        let plan =
            LedgerPlan::over(ports, self.clients).styled(self.styles).without_readers().paced(self.pace);
        let ledger = Ledger::begin(plan).await?;
        ledger.progress(COMMITS, OUTAGE_LIMIT).await?;
        Ok(ledger)
    }
}

/// Switchovers per set of sessions. A session that was moved before can behave differently from a new one.
const MOVES: usize = 10;

/// Switchovers under writers of every style. The last round of each set of sessions carries the set's counts.
pub async fn moves(cluster: &Cluster, kind: RoundKind, count: usize) -> anyhow::Result<Vec<Round>> {
    let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
    let load = Load::of_every_kind(ports.len());
    let mut rounds = Vec::new();
    while rounds.len() < count {
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let ledger = load.begin(&ports).await?;
        let mut windows = Vec::new();
        for _ in 0..MOVES.min(count - rounds.len()) {
            let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let last_event = last_event(cluster).await?;
            let at = ledger.at(switch_over(cluster, &before).await?);
            commits_go_on(&ledger).await?;
            windows.push((at, ledger.now(), steps_since(cluster, last_event).await?));
        }
        let verdict = ledger.end(&ports[0]).await?;
        for (at, until, steps) in windows {
            rounds.push(Round { steps, ..Round::of(&verdict, at, until) });
        }
        let moved = rounds.len();
        if let Some(last) = rounds.last_mut() {
            last.counts(&verdict)?;
            eprintln!("Quorate, {} {moved}/{count}: {} errors", kind.name(), last.errors);
            let LedgerVerdict { failed, unknown, dropped, refused, .. } = &verdict;
            if last.errors > 0 {
                eprintln!(
                    "  failed {failed:?}, unknown {unknown:?}, dropped {dropped:?}, refused {refused:?}"
                );
            }
        }
    }
    Ok(rounds)
}

pub async fn quorate(cluster: &mut Cluster, kind: RoundKind, load: Load) -> anyhow::Result<Round> {
    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let primary = before.primary()?.clone();
    // Clients of a node that is killed measure their own connection, not the database.
    let ports: Vec<Endpoint> = cluster
        .nodes()
        .iter()
        .filter(|n| kind != RoundKind::Node || n.name != primary.node)
        .map(|n| n.app())
        .collect();
    let last_event = last_event(cluster).await?;
    let mut round = under_load(&ports, load, async || match kind {
        RoundKind::Postmaster => Ok(nemesis::kill_postmaster(&primary)?.at),
        RoundKind::Node => Ok(nemesis::kill_node(cluster, &primary.node)?.at),
        RoundKind::Switchover => switch_over(cluster, &before).await,
        RoundKind::Suspicion => suspect(cluster, &before).await,
        RoundKind::Busy | RoundKind::Sharing => {
            anyhow::bail!("sessions go through several of these: see `moves`")
        }
    })
    .await?;
    round.steps = steps_since(cluster, last_event).await?;
    if kind == RoundKind::Node {
        cluster.start_node(&primary.node).await?;
    }
    Ok(round)
}

async fn switch_over(cluster: &Cluster, view: &DatabaseView) -> anyhow::Result<Instant> {
    let admin = cluster.admin().await?;
    let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
    let began = Instant::now();
    // A node that does not see the database as healthy yet refuses the statement, so it is retried.
    wait::until(&order, SWITCH_LIMIT, async || Ok(admin.run_operation(&order, SWITCH_LIMIT).await)).await?;
    let now = admin.database(DEMO_DATABASE).await?;
    anyhow::ensure!(now.primary()?.replica != view.primary()?.replica, "the primary stayed");
    Ok(began)
}

/// Reports a false suspicion and waits until the same primary is re-elected.
async fn suspect(cluster: &Cluster, view: &DatabaseView) -> anyhow::Result<Instant> {
    let admin = cluster.admin().await?;
    let primary = view.primary()?;
    let began = Instant::now();
    admin.rows(&format!("SUSPECT NODE {}", primary.node)).await?;
    let now = wait::until("elected again", SWITCH_LIMIT, async || {
        let now = admin.database(DEMO_DATABASE).await?;
        Ok(if now.row.epoch != view.row.epoch && now.is_healthy_with(3) { Ok(now) } else { Err(now) })
    })
    .await?;
    let after = now.primary()?;
    anyhow::ensure!(after.replica == primary.replica && after.pid == primary.pid, "another primary: {now:?}");
    Ok(began)
}

pub async fn patroni(cluster: &mut Patroni, kind: RoundKind, load: Load) -> anyhow::Result<Round> {
    let leader = cluster.wait_routed().await?;
    let haproxy = Endpoint::new(cluster.proxies(&leader)?.0.port, "demo", "demo", "app");
    let round = under_load(&[haproxy], load, async || match kind {
        RoundKind::Postmaster => cluster.kill_postmaster(&leader),
        RoundKind::Node => cluster.kill_node(&leader),
        RoundKind::Switchover => {
            let began = Instant::now();
            cluster.switch_over(&leader).await?;
            Ok(began)
        }
        RoundKind::Busy | RoundKind::Sharing | RoundKind::Suspicion => {
            anyhow::bail!("not measured for Patroni")
        }
    })
    .await?;
    if kind == RoundKind::Node {
        cluster.start_node(&leader)?;
    }
    Ok(round)
}

/// Injects a fault under load and waits until commits resume.
async fn under_load(
    ports: &[Endpoint],
    load: Load,
    harm: impl AsyncFnOnce() -> anyhow::Result<Instant>,
) -> anyhow::Result<Round> {
    let ledger = load.begin(ports).await?;
    let at = ledger.at(harm().await?);
    commits_go_on(&ledger).await?;
    let until = ledger.now();
    let verdict = ledger.end(&ports[0]).await?;
    let mut round = Round::of(&verdict, at, until);
    round.counts(&verdict)?;
    Ok(round)
}

async fn commits_go_on(ledger: &Ledger) -> anyhow::Result<()> {
    // Commits acknowledged before the fault may not be counted yet.
    tokio::time::sleep(Duration::from_millis(50)).await;
    ledger.progress(COMMITS, OUTAGE_LIMIT).await.context("commits did not go on")
}

async fn last_event(cluster: &Cluster) -> anyhow::Result<u64> {
    let events = cluster.admin().await?.rows("SHOW EVENTS").await?;
    let ids = events.iter().filter_map(|e| e.number::<u64>("id").ok().flatten());
    Ok(ids.max().unwrap_or(0))
}

/// The steps of the reconfigurations recorded after `last`: one, or several when one attempt met another fault.
async fn steps_since(cluster: &Cluster, last: u64) -> anyhow::Result<BTreeMap<String, f64>> {
    wait::until("the event of the change", Duration::from_secs(10), async || {
        let events = cluster.admin().await?.rows("SHOW EVENTS").await?;
        let mut steps = BTreeMap::new();
        for event in events {
            let kind = event.text("event")?;
            let newer = event.number::<u64>("id")?.is_some_and(|id| id > last);
            if newer && matches!(kind.as_str(), "failover" | "re-election" | "switchover") {
                for (name, ms) in parse_steps(&event.text("steps")?) {
                    *steps.entry(name).or_insert(0.0) += ms;
                }
            }
        }
        Ok(if steps.is_empty() { Err("no steps yet") } else { Ok(steps) })
    })
    .await
}

/// `detect 12.1 ms, fence 3.2 ms`
fn parse_steps(text: &str) -> Vec<(String, f64)> {
    let step = |part: &str| {
        let mut words = part.split_ascii_whitespace();
        let (name, number, unit) = (words.next()?, words.next()?, words.next()?);
        (unit == "ms").then_some(())?;
        Some((name.to_owned(), number.parse().ok()?))
    };
    text.split(',').filter_map(step).collect()
}
