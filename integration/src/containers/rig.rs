//! The directory behind `docker/chaos.yml`: for each node a disk, a clock and a place for a newer program.

use super::NODES;
use super::clock::WallClock;
use crate::binaries;
use crate::disks::LoopDevice;
use crate::slow_flushes::SlowFlushes;
use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

/// Where a container sees its own part.
pub const OWN_DIRECTORY: &str = "/chaos";
/// A directory that all containers share.
pub const SHARED_ARCHIVE: &str = "/var/lib/quorate-archive";
/// The version that the containers have beside the image's, if this machine has it.
pub const LATER_MAJOR: u32 = 18;
/// The images are sparse, and give back what a node deletes.
const DISK_SIZE: u64 = 8 << 30;

pub struct ChaosRig {
    directory: PathBuf,
    nodes: BTreeMap<&'static str, RiggedNode>,
}

pub struct RiggedNode {
    pub disk: LoopDevice,
    pub flushes: SlowFlushes,
    pub clock: WallClock,
}

impl ChaosRig {
    /// The [janitor](super::janitor) detaches the images and removes `directory`.
    pub(super) fn prepare(directory: &Path) -> anyhow::Result<ChaosRig> {
        ensure!(binaries::is_root(), "loop devices need root");
        // Only root gets to the files that the nodes' users may write.
        for private in [directory, &directory.join("archive"), &directory.join("no-major")] {
            DirBuilder::new().mode(0o700).create(private)?;
        }
        let libraries = format!("{OWN_DIRECTORY}/slow.so {OWN_DIRECTORY}/clock.so\n");
        std::fs::write(directory.join("ld.so.preload"), libraries)?;
        let mut nodes = BTreeMap::new();
        for node in NODES {
            let (own, here) = (directory.join(node), Path::new(OWN_DIRECTORY));
            std::fs::create_dir_all(own.join("bin"))?;
            let disk = LoopDevice::attach(&own.with_extension("image"), DISK_SIZE)?;
            symlink(disk.path(), own.with_extension("device"))?;
            let (flushes, clock) = (SlowFlushes::compile(&own, here)?, WallClock::compile(&own, here)?);
            nodes.insert(node, RiggedNode { disk, flushes, clock });
        }
        Ok(ChaosRig { directory: directory.to_owned(), nodes })
    }

    pub fn node(&self, name: &str) -> anyhow::Result<&RiggedNode> {
        self.nodes.get(name).with_context(|| format!("{name} is not in chaos.yml"))
    }

    /// The installation of [`LATER_MAJOR`]. It has the same path in the containers.
    pub fn later_major() -> anyhow::Result<PathBuf> {
        Ok(binaries::postgres_major(LATER_MAJOR)?.parent().context("no directory")?.to_owned())
    }

    /// For Compose.
    pub(super) fn environment(&self) -> [(&'static str, PathBuf); 3] {
        [
            ("COMPOSE_FILE", "docker-compose.yml:chaos.yml".into()),
            ("QUORATE_CHAOS", self.directory.clone()),
            ("QUORATE_CHAOS_MAJOR", Self::later_major().unwrap_or_else(|_| self.directory.join("no-major"))),
        ]
    }
}
