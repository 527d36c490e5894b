//! A file system for each node, so that one can be filled alone. They are loop-mounted images, and flushes
//! reach the underlying disk.

use anyhow::{Context, bail, ensure};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Enough for three replicas of a small database and the WAL of a busy one.
const SIZE: u64 = 1 << 30;
/// A disk with fewer free bytes counts as full.
const FULL: u64 = 256 << 10;
const FILLER: &str = "filler";
const ATTEMPTS: usize = 20;

#[derive(Debug, Default)]
pub struct LoopDisks(Vec<PathBuf>);

impl LoopDisks {
    /// Creates and mounts each of `places`. Returns None if mounting is not allowed.
    pub fn mount(images: &Path, places: &[PathBuf]) -> anyhow::Result<Option<LoopDisks>> {
        if !crate::binaries::is_root() {
            return Ok(None);
        }
        let mut disks = LoopDisks::default();
        for (i, place) in places.iter().enumerate() {
            std::fs::create_dir_all(place)?;
            let image = images.join(format!("disk-{i}"));
            File::create(&image)?.set_len(SIZE)?;
            // No blocks are reserved for root, as on most data disks.
            run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
            if let Err(error) = run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(place)) {
                eprintln!("nothing can be mounted here: {error:#}");
                return Ok(None);
            }
            disks.0.push(place.clone());
        }
        Ok(Some(disks))
    }
}

impl Drop for LoopDisks {
    fn drop(&mut self) {
        for place in &self.0 {
            // Lazy, because an exiting process may still use it.
            let _ = Command::new("umount").arg("--lazy").arg(place).status();
        }
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

pub fn free(place: &Path) -> anyhow::Result<u64> {
    let stats = rustix::fs::statvfs(place)?;
    Ok(stats.f_bavail * stats.f_frsize)
}

/// Keeps a disk full until dropped.
#[derive(Debug)]
pub struct DiskFiller(PathBuf);

impl DiskFiller {
    /// Takes all but `left` bytes.
    pub fn leave(place: &Path, left: u64) -> anyhow::Result<DiskFiller> {
        let filler = DiskFiller(place.join(FILLER));
        let size = free(place)?.checked_sub(left).context("the disk has less free space already")?;
        rustix::fs::fallocate(File::create(&filler.0)?, rustix::fs::FallocateFlags::empty(), 0, size)?;
        Ok(filler)
    }

    pub fn fill(place: &Path) -> anyhow::Result<DiskFiller> {
        let full = DiskFiller(place.join(FILLER));
        let mut file = OpenOptions::new().create(true).append(true).open(&full.0)?;
        let (mut size, mut left) = (0, 0);
        // The node may delete files meanwhile.
        for _ in 0..ATTEMPTS {
            for step in [64 << 20, 1 << 20, 64 << 10] {
                while rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), size, step).is_ok() {
                    size += step;
                }
            }
            // Use up the remaining single blocks.
            while file.write_all(&[0; 4096]).is_ok() {}
            size = file.metadata()?.len();
            left = free(place)?;
            if left < FULL {
                return Ok(full);
            }
        }
        bail!("{} has still {left} bytes", place.display())
    }
}

impl Drop for DiskFiller {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
