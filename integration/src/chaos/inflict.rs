//! Inflicts one fault on the containers, verifies that it took effect, and undoes it.

use super::COMMITS;
use super::plan::{ChaosFault, ChaosKind};
use crate::Ledger;
use crate::admin::DatabaseView;
use crate::containers::engine::docker;
use crate::containers::{ComposeCluster, ContainerState, HEAL_LIMIT, NODES, NetworkCut, REPLACE_NODE};
use anyhow::{Context, ensure};
use std::time::{Duration, Instant};

/// 128 + SIGKILL.
const KILLED: i64 = 137;
/// How long a paused daemon is given to prove that it is not.
const SILENCE: Duration = Duration::from_millis(250);
/// Shorter faults are undone without waiting for commits, so that they end in the middle of a failover.
const LASTING: Duration = Duration::from_secs(1);

pub(super) struct Strike<'a> {
    pub cluster: &'a ComposeCluster,
    pub ledger: &'a Ledger,
    pub fault: &'a ChaosFault,
    pub before: &'a DatabaseView,
    pub victims: &'a [&'a str],
}

impl Strike<'_> {
    /// Returns what was done.
    pub async fn inflict(&self) -> anyhow::Result<String> {
        let mut targets = self.cluster.containers().await?;
        targets.retain(|container| self.victims.contains(&container.node.as_str()));
        let target = targets.first().context("the victim has no container")?;
        match self.fault.kind {
            ChaosKind::KillPrimary | ChaosKind::KillOther | ChaosKind::KillAll => self.kill(&targets).await,
            ChaosKind::PausePrimary | ChaosKind::PauseOther => self.pause(target).await,
            ChaosKind::RestartPrimary | ChaosKind::RestartOther => self.restart(target).await,
            ChaosKind::Recreate => self.recreate(&target.node).await,
            ChaosKind::CutPrimary | ChaosKind::CutOthers => self.cut().await,
            ChaosKind::EmptyVolume => self.empty_volume(&target.node).await,
        }
    }

    /// Lets the fault last. Where a majority of the nodes and of the replicas is spared, commits must go on meanwhile.
    async fn hold(&self) -> anyhow::Result<String> {
        let began = Instant::now();
        tokio::time::sleep(self.fault.hold).await;
        let hit = self.before.replicas.iter().filter(|r| self.victims.contains(&r.node.as_str())).count();
        if self.fault.hold >= LASTING && hit <= 1 {
            self.ledger.progress(COMMITS, HEAL_LIMIT).await.context("commits during the fault")?;
        }
        Ok(format!("{} for {:.1} s", self.victims.join(" "), began.elapsed().as_secs_f64()))
    }

    async fn kill(&self, targets: &[ContainerState]) -> anyhow::Result<String> {
        let ids: Vec<&str> = targets.iter().map(|container| container.id.as_str()).collect();
        docker(&[&["kill"], &ids[..]].concat()).await?;
        let codes = docker(&[&["wait"], &ids[..]].concat()).await?;
        ensure!(codes.lines().all(|code| code.parse() == Ok(KILLED)), "the exit codes are {codes:?}");
        let held = self.hold().await?;
        futures::future::try_join_all(ids.iter().map(async |id| docker(&["start", id]).await)).await?;
        Ok(format!("killed {held}"))
    }

    async fn pause(&self, target: &ContainerState) -> anyhow::Result<String> {
        docker(&["pause", &target.id]).await?;
        let (held, answers) = tokio::join!(self.hold(), self.cluster.is_live(&target.node, SILENCE));
        let held = held?;
        ensure!(!answers, "the paused {} answers", target.node);
        self.cluster.expect_status(&target.node, "paused").await?;
        docker(&["unpause", &target.id]).await?;
        Ok(format!("paused {held}"))
    }

    async fn restart(&self, target: &ContainerState) -> anyhow::Result<String> {
        let done = if self.fault.coin {
            docker(&["restart", &target.id]).await?;
            format!("restarted {}", target.node)
        } else {
            docker(&["stop", &target.id]).await?;
            let stopped = self.cluster.expect_status(&target.node, "exited").await?;
            ensure!(stopped.exit_code == 0, "an orderly stop ended with {}", stopped.exit_code);
            let held = self.hold().await?;
            docker(&["start", &target.id]).await?;
            format!("stopped {held}")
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

    async fn cut(&self) -> anyhow::Result<String> {
        let cut = NetworkCut::make(self.cluster.containers().await?, self.victims).await?;
        for node in NODES {
            ensure!(self.cluster.is_live(node, HEAL_LIMIT).await, "clients do not reach {node}");
        }
        let held = self.hold().await?;
        Ok(format!("cut off {held}, {} packets dropped", cut.mend().await?))
    }

    async fn empty_volume(&self, node: &str) -> anyhow::Result<String> {
        let old = self.cluster.node_id(node).await?;
        // A volume is lost without warning, so the node gets no time to hand over.
        docker(&["kill", &self.cluster.container(node).await?.id]).await?;
        self.cluster.empty_volume(node).await?;
        self.ledger.progress(COMMITS, HEAL_LIMIT).await.context("commits without the node")?;
        self.cluster.as_in_manual(REPLACE_NODE, node).await?;
        let new = self.cluster.node_id(node).await?;
        ensure!(new != old, "{node} has kept its id {old}");
        Ok(format!("emptied and replaced {node}, id {old} -> {new}"))
    }
}
