//! Inflicts one fault on the containers, verifies that it took effect, and undoes it.

mod active;
mod clocks;
mod during;

use super::plan::{ChaosFault, ChaosKind};
use super::{COMMITS, OUTAGE_LIMIT};
use crate::Ledger;
use crate::admin::DatabaseView;
use crate::containers::engine::docker;
use crate::containers::{ComposeCluster, HEAL_LIMIT, NODES, REPLACE_NODE};
use active::ActiveFault;
use anyhow::{Context, ensure};
use std::cell::Cell;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// Shorter faults are undone without waiting for commits, so that they end in the middle of a failover.
const LASTING: Duration = Duration::from_secs(1);
/// How long after a first fault, or after the start of an operation, a fault strikes.
const LEAD_MS: RangeInclusive<u32> = 100..=2500;

pub(super) struct Strike<'a> {
    pub cluster: &'a ComposeCluster,
    pub ledger: &'a Ledger,
    pub fault: &'a ChaosFault,
    pub before: &'a DatabaseView,
    pub victims: &'a [&'a str],
    /// The operation that it was meant to interrupt had ended.
    pub is_late: Cell<bool>,
}

impl Strike<'_> {
    /// Returns what was done.
    pub async fn inflict(&self) -> anyhow::Result<String> {
        let first = self.victims.first().context("no victim")?;
        match self.fault.kind {
            ChaosKind::RestartPrimary | ChaosKind::RestartOther => self.restart(first).await,
            ChaosKind::Recreate => self.recreate(first).await,
            ChaosKind::EmptyVolume => self.empty_volume(first).await,
            ChaosKind::TwoAtOnce => self.two_at_once().await,
            ChaosKind::DuringDrain => self.during_drain().await,
            ChaosKind::DuringRestore => self.during_restore().await,
            ChaosKind::DuringUpgrade => self.during_upgrade().await,
            ChaosKind::DuringMajorUpgrade => self.during_major_upgrade().await,
            _ => self.alone().await,
        }
    }

    /// Whether the victims leave a majority of the nodes and of the replicas.
    fn spares_quorum(&self, victims: &[&str]) -> bool {
        let hit = self.before.replicas.iter().filter(|r| victims.contains(&r.node.as_str())).count();
        hit <= 1 && 2 * victims.len() < NODES.len()
    }

    /// Lets a fault last. Where a quorum is spared, commits must go on meanwhile.
    async fn hold(&self, since: Instant, time: Duration, spares_quorum: bool) -> anyhow::Result<()> {
        tokio::time::sleep_until((since + time).into()).await;
        if time >= LASTING && spares_quorum {
            self.ledger.progress(COMMITS, OUTAGE_LIMIT).await.context("commits during the fault")?;
        }
        Ok(())
    }

    async fn alone(&self) -> anyhow::Result<String> {
        let active = ActiveFault::begin(self.cluster, self.fault, self.victims).await?;
        if matches!(self.fault.kind, ChaosKind::CutPrimary | ChaosKind::CutOthers) {
            for node in NODES {
                ensure!(self.cluster.is_live(node, HEAL_LIMIT).await, "clients do not reach {node}");
            }
        }
        let held = self.hold(active.since, self.fault.hold, self.spares_quorum(self.victims)).await;
        held.with_context(|| active.told.clone())?;
        active.end().await
    }

    /// Both are undone only after the second was verified. The coin says which first.
    async fn two_at_once(&self) -> anyhow::Result<String> {
        let primary = &self.before.primary()?.node;
        let [first, second] = &self.fault.parts[..] else { anyhow::bail!("not two parts") };
        let first = ActiveFault::begin(self.cluster, first, &first.victims(primary)).await?;
        tokio::time::sleep_until((first.since + self.fault.millis_within(LEAD_MS)).into()).await;
        let second = ActiveFault::begin(self.cluster, second, &second.victims(primary)).await?;
        let held = self.hold(second.since, self.fault.hold, self.spares_quorum(self.victims)).await;
        held.with_context(|| format!("{}, and {}", first.told, second.told))?;
        let (one, other) = if self.fault.coin { (first, second) } else { (second, first) };
        Ok(format!("{}, and {}", one.end().await?, other.end().await?))
    }

    async fn restart(&self, node: &str) -> anyhow::Result<String> {
        let target = self.cluster.container(node).await?;
        let done = if self.fault.coin {
            docker(&["restart", &target.id]).await?;
            format!("restarted {}", target.node)
        } else {
            docker(&["stop", &target.id]).await?;
            let stopped = self.cluster.expect_status(&target.node, "exited").await?;
            ensure!(stopped.exit_code == 0, "an orderly stop ended with {}", stopped.exit_code);
            let since = Instant::now();
            self.hold(since, self.fault.hold, true).await?;
            let held = since.elapsed().as_secs_f64();
            docker(&["start", &target.id]).await?;
            format!("stopped {node} for {held:.1} s")
        };
        let after = self.cluster.expect_status(&target.node, "running").await?;
        ensure!(after.started_at != target.started_at, "{} was not restarted", target.node);
        Ok(done)
    }

    async fn recreate(&self, node: &str) -> anyhow::Result<String> {
        let id = self.cluster.node_id(node).await?;
        let moved = self.cluster.recreate_elsewhere(&[node]).await?;
        ensure!(self.cluster.node_id(node).await? == id, "{node} has lost its id {id}");
        Ok(format!("recreated {}", moved.join(", ")))
    }

    async fn empty_volume(&self, node: &str) -> anyhow::Result<String> {
        let old = self.cluster.node_id(node).await?;
        // A volume is lost without warning, so the node gets no time to hand over.
        docker(&["kill", &self.cluster.container(node).await?.id]).await?;
        self.cluster.empty_volume(node).await?;
        self.ledger.progress(COMMITS, OUTAGE_LIMIT).await.context("commits without the node")?;
        self.cluster.as_in_manual(REPLACE_NODE, node).await?;
        let new = self.cluster.node_id(node).await?;
        ensure!(new != old, "{node} has kept its id {old}");
        Ok(format!("emptied and replaced {node}, id {old} -> {new}"))
    }
}
