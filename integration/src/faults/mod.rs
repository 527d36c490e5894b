//! Injects a sequence of faults into a real cluster under the ledger's load.
//!
//! Each fault hits a healthy database, is verified and undone. The database must then heal by itself: three
//! replicas, stable, open. A run fails on a lost commit, a stale read, a fault without effect, a cluster that
//! does not heal, or instances that contradict `SHOW REPLICAS`.

mod all_nodes;
pub mod audit;
mod inflict;
mod plan;
mod report;
mod savepoints;

pub use plan::{Fault, Kind, each_once, random};
pub use report::{Outcome, Report};

use crate::cluster::Cluster;
use crate::ledger::{Plan, Verdict};
use crate::nemesis::FaultMissed;
use crate::{DEMO_DATABASE, Endpoint, Ledger, Session, copies, wait};
use anyhow::{Context, ensure};
use std::time::{Duration, Instant};

const WRITERS: usize = 8;
/// Commits that must pass before a fault, and after it.
const COMMITS: u64 = 40;
/// Limit for any recovery, generous enough for an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(180);
/// How often a soak attempts one fault.
const SOAK_ATTEMPTS: usize = 4;
/// A transaction with savepoints stays open over this many further faults, unless one of them ends it.
const SAVEPOINT_FAULTS: usize = 3;
/// Faults per ledger. Recreating its table keeps base backups quick.
const CHAPTER_FAULTS: usize = 20;

/// The kinds that this cluster supports.
pub fn possible(cluster: &Cluster) -> Vec<Kind> {
    Kind::ALL.into_iter().filter(|kind| *kind != Kind::FillDisk || cluster.has_disks()).collect()
}

/// Injects all faults, or in a soak as many as start within its time. The cluster needs the option `links`.
pub async fn run(cluster: &mut Cluster, faults: &[Fault], soak: Option<Duration>) -> anyhow::Result<Report> {
    let deadline = soak.map(|time| Instant::now() + time);
    let mut run = Run { cluster, deadline, number: 0, savepoints: None, report: Report::default() };
    for chapter in faults.chunks(CHAPTER_FAULTS) {
        if run.is_over() {
            break;
        }
        let first = run.number + 1;
        run.chapter(chapter)
            .await
            .with_context(|| format!("in faults {first} to {}\n{}", run.number, run.report))?;
    }
    audit::confirmed(run.cluster).await.with_context(|| format!("at the end\n{}", run.report))?;
    Ok(run.report)
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    /// The end of a soak.
    deadline: Option<Instant>,
    /// The number of the current fault, from 1.
    number: usize,
    /// The open transaction, and the number of the fault that began it.
    savepoints: Option<(Session, usize)>,
    report: Report,
}

impl Run<'_> {
    fn is_over(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    async fn chapter(&mut self, faults: &[Fault]) -> anyhow::Result<()> {
        audit::confirmed(self.cluster).await?;
        let ports: Vec<Endpoint> = self.cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(Plan::over(&ports, WRITERS)).await?;
        let mut windows = Vec::new();
        for fault in faults {
            if self.is_over() {
                break;
            }
            self.number += 1;
            self.savepoints.take_if(|(_, began)| self.number > *began + SAVEPOINT_FAULTS);
            windows.push(self.fault(&ledger, fault).await.with_context(|| format!("{fault:?}"))?);
        }
        // Every copy has to answer SQL for the comparison below.
        self.savepoints = None;
        let verdict = ledger.end(&ports[0]).await?;
        eprintln!("{verdict}");
        self.report.add(windows.into_iter().map(|w| w.outcome(&verdict)).collect(), &verdict);
        verdict.kept()?;
        let rows = wait::until("three equal copies", PATIENCE, async || {
            Ok(copies::ledgers_agree(&self.cluster.whole(DEMO_DATABASE, 3, PATIENCE).await?).await)
        });
        eprintln!("every copy: {}", rows.await?);
        Ok(())
    }

    async fn fault(&mut self, ledger: &Ledger, fault: &Fault) -> anyhow::Result<Window> {
        let attempts = if self.deadline.is_some() { SOAK_ATTEMPTS } else { 1 };
        for _ in 1..attempts {
            match self.attempt(ledger, fault).await {
                Err(error) if error.is::<FaultMissed>() => {
                    eprintln!("{} {}: {error:#}", self.number, fault.kind)
                }
                outcome => return outcome,
            }
            self.report.missed += 1;
            audit::confirmed(self.cluster).await?;
        }
        self.attempt(ledger, fault).await
    }

    async fn attempt(&mut self, ledger: &Ledger, fault: &Fault) -> anyhow::Result<Window> {
        if fault.opens_savepoints() {
            let view = self.cluster.whole(DEMO_DATABASE, 3, PATIENCE).await?;
            let opened = tokio::time::timeout(PATIENCE, savepoints::open(self.cluster, &view)).await;
            self.savepoints =
                Some((opened.context("opening savepoints")?.context(FaultMissed)?, self.number));
            eprintln!("{} {}: a transaction with savepoints is open", self.number, fault.kind);
        }
        ledger.progress(COMMITS, PATIENCE).await.context("commits before the fault")?;
        let before = self.cluster.whole(DEMO_DATABASE, 3, PATIENCE).await?;
        let (began, from) = (Instant::now(), ledger.now());
        let done = inflict::inflict(self.cluster, fault, &before).await?;
        let undone = Instant::now();
        ledger.progress(COMMITS, PATIENCE).await.with_context(|| format!("commits after {done}"))?;
        self.cluster.whole(DEMO_DATABASE, 3, PATIENCE).await.with_context(|| format!("after {done}"))?;
        let healed_after = undone.elapsed();
        let audit = audit::confirmed(self.cluster).await.with_context(|| format!("after {done}"))?;
        self.report.without_sql += audit.after.iter().filter(|own| own.timeline.is_none()).count();
        let (before, after) = (before.row.epoch, audit.view.row.epoch);
        ensure!(!done.ends_reign || after != before, "{done}, and the epoch stayed {before}");
        eprintln!(
            "{} {}: {done}; {:.1} s in all, whole {:.1} s and confirmed {:.1} s after its end; epoch {before} -> {after}",
            self.number,
            fault.kind,
            began.elapsed().as_secs_f64(),
            healed_after.as_secs_f64(),
            undone.elapsed().as_secs_f64(),
        );
        Ok(Window { kind: fault.kind, from, until: ledger.now(), healed_after })
    }
}

/// A fault's time on the ledger's clock; its gap is known when the ledger ends.
struct Window {
    kind: Kind,
    from: u64,
    until: u64,
    healed_after: Duration,
}

impl Window {
    fn outcome(self, verdict: &Verdict) -> Outcome {
        Outcome {
            kind: self.kind,
            gap: verdict.acks.longest(self.from, self.until).duration(),
            healed_after: self.healed_after,
        }
    }
}
