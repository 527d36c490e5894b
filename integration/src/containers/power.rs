//! Cuts the power of containers: they fall silent, and their disks keep only what was flushed.

use super::engine::{self, docker};
use super::{ComposeCluster, ContainerState, cut, namespace};
use anyhow::{Context, ensure};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Instant;

/// Files in a node's volume. They are overwritten in place, since a new file's flush would also flush the journal.
const FLUSHED: &str = "flushed";
const UNFLUSHED: &str = "unflushed";

pub struct PowerCut {
    pub since: Instant,
    targets: Vec<ContainerState>,
    stamp: [u8; 16],
}

impl PowerCut {
    pub async fn make(
        cluster: &ComposeCluster,
        targets: &[ContainerState],
        all: &[ContainerState],
    ) -> anyhow::Result<PowerCut> {
        let (rig, stamp) = (cluster.rig()?, rand::random::<[u8; 16]>());
        // A running node would see its disk fail, and hand over.
        engine::pause(targets).await?;
        let since = Instant::now();
        cut::silence(targets, all).await?;
        for target in targets {
            let volume = volume(target)?;
            let mark = |name| {
                let file =
                    File::options().write(true).create(true).truncate(false).open(volume.join(name))?;
                file.write_all_at(&stamp, 0).map(|()| file)
            };
            mark(FLUSHED)?.sync_data()?;
            rig.node(&target.node)?.disk.cut_power(mark(UNFLUSHED)?)?;
        }
        engine::kill(targets).await?;
        Ok(PowerCut { since, targets: targets.to_vec(), stamp })
    }

    /// Starts the containers, and verifies that their disks have lost the unflushed write and kept the flushed one.
    pub async fn restore(self, cluster: &ComposeCluster) -> anyhow::Result<()> {
        futures::future::try_join_all(self.targets.iter().map(async |ContainerState { id, node, .. }| {
            cluster.rig()?.node(node)?.disk.wait_unmounted().await?;
            docker(&["start", id]).await?;
            let volume = volume(&engine::inspect(&[id]).await?.pop().context("no such container")?)?;
            let is_marked = |name| std::fs::read(volume.join(name)).is_ok_and(|found| found == self.stamp);
            ensure!(is_marked(FLUSHED), "the disk of {node} has lost a flushed write");
            ensure!(!is_marked(UNFLUSHED), "the disk of {node} has kept an unflushed write");
            Ok(())
        }))
        .await
        .map(drop)
    }
}

pub(super) fn volume(container: &ContainerState) -> anyhow::Result<PathBuf> {
    Ok(namespace::process(container)?.join("root/var/lib/quorate"))
}
