//! The two regions of `docker/regions.yml`.

use super::engine::docker;
use super::{ADMIN_PORT, CLIENT_PORT, ComposeCluster, ContainerState, HEAL_LIMIT, NetworkCut};
use crate::regions::{RegionPair, RegionSide};
use crate::{AdminClient, wait};
use anyhow::{Context, ensure};

/// Of each region.
const NODES: u16 = 3;
/// 128 + SIGKILL.
const KILLED: &str = "137";

pub struct ComposeRegions<'a> {
    project: &'a ComposeCluster,
    cut: Option<NetworkCut>,
}

impl<'a> ComposeRegions<'a> {
    /// Returns when the database is in both.
    pub async fn up(project: &'a ComposeCluster) -> anyhow::Result<ComposeRegions<'a>> {
        project.compose(&["-f", "regions.yml", "up", "-d"]).await?;
        wait::until("the pairing has ended", 2 * HEAL_LIMIT, async || {
            let pair = project.container("pair").await?;
            tokio::time::sleep(10 * wait::POLL).await;
            Ok(if pair.status == "exited" { Ok(pair.exit_code) } else { Err(pair) })
        })
        .await
        .and_then(|code| {
            (code == 0).then_some(()).with_context(|| format!("the pairing ended with {code}"))
        })?;
        Ok(ComposeRegions { project, cut: None })
    }

    fn ports(&self, first: u16, side: RegionSide) -> impl Iterator<Item = u16> + use<> {
        let first = self.project.port_prefix * 1000 + first + NODES * side as u16;
        first..first + NODES
    }

    /// The containers whose names begin so.
    async fn named(&self, prefix: &str) -> anyhow::Result<Vec<ContainerState>> {
        Ok(self.project.containers().await?.into_iter().filter(|of| of.node.starts_with(prefix)).collect())
    }

    async fn each(&self, command: &str, prefix: &str) -> anyhow::Result<String> {
        let containers = self.named(prefix).await?;
        docker(&Vec::from_iter([command].into_iter().chain(containers.iter().map(|of| of.id.as_str())))).await
    }

    async fn kill(&self, prefix: &str) -> anyhow::Result<()> {
        self.each("kill", prefix).await?;
        let codes = self.each("wait", prefix).await?;
        ensure!(codes.lines().all(|code| code == KILLED), "the exit codes are {codes:?}");
        Ok(())
    }
}

impl RegionPair for ComposeRegions<'_> {
    async fn admin(&self, side: RegionSide) -> anyhow::Result<AdminClient> {
        wait::until("an admin port answers", HEAL_LIMIT, async || {
            let port =
                self.ports(ADMIN_PORT, side).nth(rand::random_range(0..NODES).into()).context("no port")?;
            Ok(AdminClient::endpoint(port).session().await.map(|session| AdminClient { session }))
        })
        .await
    }

    fn client_ports(&self, side: RegionSide) -> Vec<u16> {
        self.ports(CLIENT_PORT, side).collect()
    }

    async fn lose(&mut self, side: RegionSide) -> anyhow::Result<()> {
        self.kill(side.name()).await?;
        // Its rules have ended with its containers.
        self.cut.iter_mut().for_each(|cut| cut.forget(side.name()));
        Ok(())
    }

    async fn bring_back(&mut self, side: RegionSide) -> anyhow::Result<()> {
        self.each("start", side.name()).await.map(drop)
    }

    async fn restart(&mut self, _: RegionSide, node: &str) -> anyhow::Result<()> {
        self.kill(node).await?;
        self.each("start", node).await.map(drop)
    }

    async fn set_cut(&mut self, is_cut: bool) -> anyhow::Result<()> {
        if let Some(cut) = self.cut.take() {
            cut.mend().await?;
        }
        if is_cut {
            let (east, west) = (self.named("east").await?, self.named("west").await?);
            let names = Vec::from_iter(east.iter().map(|of| of.node.as_str()));
            self.cut = Some(NetworkCut::make([&east[..], &west].concat(), &names).await?);
        }
        Ok(())
    }
}
