//! The two regions of `docker/regions.yml`.

use super::engine;
use super::{ADMIN_PORT, CLIENT_PORT, ComposeCluster, ContainerState, HEAL_LIMIT, NetworkCut, PacketLoss};
use crate::regions::{RegionPair, RegionSide};
use crate::{AdminClient, wait};
use anyhow::Context;

/// Of each region.
const NODES: u16 = 3;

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
        engine::kill(&self.named(side.name()).await?).await
    }

    async fn bring_back(&mut self, side: RegionSide) -> anyhow::Result<()> {
        engine::each("start", &self.named(side.name()).await?).await.map(drop)
    }

    async fn restart(&mut self, _: RegionSide, node: &str) -> anyhow::Result<()> {
        let containers = self.named(node).await?;
        engine::kill(&containers).await?;
        engine::each("start", &containers).await.map(drop)
    }

    async fn set_cut(&mut self, is_cut: bool) -> anyhow::Result<()> {
        if let Some(cut) = self.cut.take() {
            cut.mend().await?;
        }
        if is_cut {
            let (east, west) = (self.named("east").await?, self.named("west").await?);
            let names = Vec::from_iter(east.iter().map(|of| of.node.as_str()));
            self.cut = Some(NetworkCut::make([&east[..], &west].concat(), &names, PacketLoss::TOTAL).await?);
        }
        Ok(())
    }
}
