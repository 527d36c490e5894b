//! Injects a sequence of faults into the [containers](crate::containers) under the ledger's load.
//!
//! Each fault hits a whole cluster, is verified and undone. A run fails on a lost commit, a stale read, a fault without
//! effect, a daemon that crashes, or a cluster that does not become whole again.

mod inflict;
mod plan;

pub use plan::ChaosKind;

use crate::admin::DatabaseView;
use crate::containers::{ComposeCluster, HEAL_LIMIT, NODES};
use crate::faults::{FaultReport, FaultTiming};
use crate::gaps::Micros;
use crate::ledger::LedgerPlan;
use crate::{Endpoint, Ledger};
use anyhow::{Context, ensure};
use inflict::Strike;
use plan::ChaosFault;
use std::ops::Range;
use std::time::{Duration, Instant};

const WRITERS: usize = 10;
/// Fifteen clients must leave two processors to five nodes.
const PACE: Duration = Duration::from_millis(20);
/// Commits that must pass before a fault, and after it.
const COMMITS: u64 = 40;
/// Faults per ledger. Recreating its table keeps base backups quick.
const BATCH_FAULTS: usize = 22;

/// A run goes on until both `count` and `time` are reached.
#[derive(Clone, Debug)]
pub struct ChaosOptions {
    pub seed: u64,
    pub kinds: Vec<ChaosKind>,
    pub count: usize,
    pub time: Duration,
    /// Deletes an acknowledged row, which must fail the run.
    pub plant_loss: bool,
}

/// Adds to `report` as it goes, so that a failed run has one too. The five nodes must be up.
pub async fn run(
    cluster: &ComposeCluster,
    options: &ChaosOptions,
    report: &mut FaultReport,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut faults = plan::faults(options.seed, &options.kinds)
        .zip(1..)
        .take_while(|(_, number)| *number <= options.count || began.elapsed() < options.time);
    let ports: Vec<Endpoint> = NODES.iter().map(|node| cluster.app(node)).collect();
    while let Some(first) = faults.next() {
        let mut view = cluster.wait_whole(&NODES).await?;
        let ledger = Ledger::begin(LedgerPlan::over(&ports, WRITERS).paced(PACE)).await?;
        let mut windows = Vec::new();
        for (fault, number) in [first].into_iter().chain(faults.by_ref().take(BATCH_FAULTS - 1)) {
            let outcome = one(cluster, &ledger, &fault, &mut view).await;
            let (done, window) = outcome.with_context(|| format!("fault {number}, {fault:?}"))?;
            let seconds = began.elapsed().as_secs();
            eprintln!("{}:{:02} {number} {}: {done}", seconds / 60, seconds % 60, fault.kind.name());
            windows.push(window);
        }
        if options.plant_loss {
            plant_loss(&ports[0]).await?;
        }
        let verdict = tokio::time::timeout(2 * HEAL_LIMIT, ledger.end(&ports[0])).await;
        let verdict = verdict.context("the ledger's clients do not end")??;
        let timing = |window: ChaosWindow| FaultTiming {
            kind: window.kind.name(),
            gap: verdict.acks.longest(window.time.start, window.time.end).duration(),
            healed_after: window.healed_after,
        };
        report.add(windows.into_iter().map(timing).collect(), &verdict);
        verdict.verify()?;
        eprintln!("{verdict}\nevery copy: {}", cluster.ledgers_agree(&NODES).await?);
        cluster.ensure_no_panics().await?;
    }
    Ok(())
}

/// A fault's time on the ledger's clock; its gap is known when the ledger ends.
struct ChaosWindow {
    kind: ChaosKind,
    time: Range<Micros>,
    healed_after: Duration,
}

/// `view` is the healthy database, before the fault and afterwards.
async fn one(
    cluster: &ComposeCluster,
    ledger: &Ledger,
    fault: &ChaosFault,
    view: &mut DatabaseView,
) -> anyhow::Result<(String, ChaosWindow)> {
    ledger.progress(COMMITS, HEAL_LIMIT).await.context("commits before the fault")?;
    let before = view.clone();
    let victims = fault.victims(&before.primary()?.node);
    let from = ledger.now();
    let done = Strike { cluster, ledger, fault, before: &before, victims: &victims }.inflict().await?;
    let undone = Instant::now();
    *view = cluster.wait_whole(&NODES).await.with_context(|| format!("after it {done}"))?;
    let healed_after = undone.elapsed();
    ledger.progress(COMMITS, HEAL_LIMIT).await.with_context(|| format!("commits after it {done}"))?;

    let (old, new) = (&before.row.epoch, &view.row.epoch);
    let ends_term =
        matches!(fault.kind, ChaosKind::KillPrimary | ChaosKind::KillAll | ChaosKind::RestartPrimary);
    ensure!(!ends_term || old != new, "it {done}, and the epoch stayed {old}");
    let told = format!(
        "{done}; whole after {:.1} s; primary {} -> {}, epoch {old} -> {new}",
        healed_after.as_secs_f64(),
        before.primary()?.node,
        view.primary()?.node,
    );
    Ok((told, ChaosWindow { kind: fault.kind, time: from..ledger.now(), healed_after }))
}

/// Deletes the oldest row of each writer. Unless all their first replies were lost, some were acknowledged.
async fn plant_loss(port: &Endpoint) -> anyhow::Result<()> {
    let delete =
        "DELETE FROM ledger WHERE (client, seq) IN (SELECT client, min(seq) FROM ledger GROUP BY client)";
    port.session().await?.run(delete).await
}
