//! Two regions of three nodes each as processes of this machine, with a slow link between them.

use super::RegionSide::{East, West};
use super::{RegionPair, RegionSide, SETTLE_LIMIT};
use crate::links::OTHER_REGION;
use crate::{AdminClient, Cluster, ClusterOptions, harness, nemesis, scratch};
use anyhow::Context;
use std::path::Path;
use std::time::Duration;

/// In each direction.
pub const DISTANCE: Duration = Duration::from_millis(35);

pub struct LocalRegions([Cluster; 2]);

/// Like [`crate::with_cluster`]. The regions are paired, and only east has a database.
///
/// # Panics
/// When the body fails, takes too long, or a cluster leaves a process behind.
pub fn with_regions(
    options: ClusterOptions,
    body: impl AsyncFnOnce(&mut LocalRegions) -> anyhow::Result<()>,
) {
    let outcome = harness::block_on(async {
        let limit = options.limit.unwrap_or(2 * harness::BODY_LIMIT);
        let mut regions =
            LocalRegions::start(scratch::for_tests(), options).await.context("starting the regions")?;
        let steps = tokio::time::timeout(limit, body(&mut regions)).await;
        if let Err(error) =
            steps.with_context(|| format!("the steps did not end within {limit:?}")).and_then(|steps| steps)
        {
            regions.0.iter_mut().for_each(Cluster::show_logs);
            return Err(error);
        }
        regions.stop().await
    });
    if let Err(error) = outcome {
        panic!("{error:#}");
    }
}

impl LocalRegions {
    pub async fn start(parent: &Path, options: ClusterOptions) -> anyhow::Result<LocalRegions> {
        let options =
            ClusterOptions { nodes: 3, archive: true, region_links: true, link_delay: DISTANCE, ..options };
        let mut empty = options.clone();
        empty.environment.push(("QUORATE_DEMO_NO_DATABASE", "true".to_owned()));
        // One after the other, so that they do not choose the same ports.
        let regions = LocalRegions([
            Cluster::start_in(parent, options).await?,
            Cluster::start_in(parent, empty).await?,
        ]);
        let invitation = regions.admin(East).await?.rows("CREATE REGION west").await?;
        let token = invitation.first().context("no token")?.text("token")?;
        regions.admin(West).await?.rows(&format!("CREATE REGION east TOKEN '{token}'")).await?;
        Ok(regions)
    }

    /// Gives `demo.app` its copies in west.
    pub async fn copy_demo(&self) -> anyhow::Result<()> {
        self.admin(East).await?.rows_within("ALTER SERVER demo SET geo = 'west'", SETTLE_LIMIT).await?;
        self.settle(East).await
    }

    pub fn cluster(&self, side: RegionSide) -> &Cluster {
        &self.0[side as usize]
    }

    pub fn cluster_mut(&mut self, side: RegionSide) -> &mut Cluster {
        &mut self.0[side as usize]
    }

    pub async fn stop(self) -> anyhow::Result<()> {
        let [east, west] = self.0;
        tokio::try_join!(east.stop(), west.stop()).map(drop)
    }
}

impl RegionPair for LocalRegions {
    async fn admin(&self, side: RegionSide) -> anyhow::Result<AdminClient> {
        self.cluster(side).admin().await
    }

    fn client_ports(&self, side: RegionSide) -> Vec<u16> {
        self.cluster(side).nodes().iter().map(|node| node.client).collect()
    }

    /// Its archive goes with it.
    async fn lose(&mut self, side: RegionSide) -> anyhow::Result<()> {
        self.cluster_mut(side).kill_everything()?;
        let archive = self.cluster(side).demo_dir().join("archive");
        Ok(std::fs::rename(&archive, archive.with_extension("lost"))?)
    }

    async fn bring_back(&mut self, side: RegionSide) -> anyhow::Result<()> {
        let archive = self.cluster(side).demo_dir().join("archive");
        std::fs::rename(archive.with_extension("lost"), &archive)?;
        self.cluster_mut(side).start_demo_with(&["--no-database"]).await
    }

    async fn restart(&mut self, side: RegionSide, node: &str) -> anyhow::Result<()> {
        nemesis::kill_node(self.cluster(side), node)?;
        self.cluster_mut(side).start_node(node).await
    }

    async fn set_cut(&mut self, is_cut: bool) -> anyhow::Result<()> {
        for cluster in &self.0 {
            let links = cluster.links().context("no links")?;
            if is_cut { links.cut(&links.of(OTHER_REGION))? } else { links.heal(&links.of(OTHER_REGION))? }
        }
        Ok(())
    }
}
