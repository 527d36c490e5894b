//! A file system for each node, so that one can be filled or lose its power alone. They are loop-mounted images, and
//! flushes reach the underlying disk.

use crate::wait;
use anyhow::{Context, bail, ensure};
use rustix::ioctl::{self, Opcode, Setter, opcode};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Enough for three replicas of a small database and the WAL of a busy one.
pub const SIZE: u64 = 1 << 30;
/// A disk with fewer free bytes counts as full.
const FULL: u64 = 256 << 10;
const FILLER: &str = "filler";
const ATTEMPTS: usize = 20;
/// `EXT4_IOC_SHUTDOWN`, and its flag that flushes neither data nor journal.
const SHUT_DOWN: Opcode = opcode::read::<u32>(b'X', 125);
const WITHOUT_FLUSH: u32 = 2;
const UNMOUNT_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct LoopDisks(Vec<PathBuf>);

impl LoopDisks {
    /// Creates and mounts each of `places`. Returns None if mounting is not allowed.
    pub fn mount(images: &Path, places: &[PathBuf]) -> anyhow::Result<Option<LoopDisks>> {
        LoopDisks::mount_sized(images, places, SIZE)
    }

    pub fn mount_sized(images: &Path, places: &[PathBuf], bytes: u64) -> anyhow::Result<Option<LoopDisks>> {
        if !crate::binaries::is_root() {
            return Ok(None);
        }
        let mut disks = LoopDisks::default();
        for (i, place) in places.iter().enumerate() {
            std::fs::create_dir_all(place)?;
            let image = images.join(format!("disk-{i}"));
            File::create(&image)?.set_len(bytes)?;
            make_file_system(&image)?;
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

/// An image with a file system, on a device that somebody else mounts and detaches.
#[derive(Debug)]
pub struct LoopDevice {
    image: PathBuf,
    /// As in `loop3`.
    name: String,
}

impl LoopDevice {
    pub fn attach(image: &Path, size: u64) -> anyhow::Result<LoopDevice> {
        File::create_new(image)?.set_len(size)?;
        make_file_system(image)?;
        let path = run(Command::new("losetup").args(["--find", "--show"]).arg(image))?;
        Ok(LoopDevice { image: image.canonicalize()?, name: path.trim_start_matches("/dev/").to_owned() })
    }

    pub fn path(&self) -> PathBuf {
        Path::new("/dev").join(&self.name)
    }

    /// The device's name may have gone to another image.
    fn ensure_attached(&self) -> anyhow::Result<()> {
        let image = std::fs::read_to_string(format!("/sys/block/{}/loop/backing_file", self.name))?;
        ensure!(Path::new(image.trim_end()) == self.image, "{self:?} now has {image}");
        Ok(())
    }

    /// Makes the file system lose what it has not flushed, and fail until it is mounted again. `file` is any of its files.
    pub fn cut_power(&self, file: File) -> anyhow::Result<()> {
        self.ensure_attached()?;
        ensure!(file.metadata()?.dev() == self.path().metadata()?.rdev(), "{file:?} is not on {self:?}");
        // SAFETY: this request reads one u32.
        unsafe { ioctl::ioctl(&file, Setter::<SHUT_DOWN, u32>::new(WITHOUT_FLUSH)) }
            .context("shutting ext4 down")
    }

    /// Until then, another mount would only join the former one.
    pub async fn wait_unmounted(&self) -> anyhow::Result<()> {
        let mounted = Path::new("/sys/fs/ext4").join(&self.name);
        wait::until_true(&format!("{self:?} is unmounted"), UNMOUNT_LIMIT, || !mounted.exists()).await
    }

    pub async fn erase(&self) -> anyhow::Result<()> {
        self.wait_unmounted().await?;
        self.ensure_attached()?;
        make_file_system(&self.path())
    }
}

/// Limits how fast a loop device writes, for all processes, until dropped.
#[derive(Debug)]
pub struct WriteLimit {
    /// As in `7:3`.
    device: String,
}

impl WriteLimit {
    /// cgroup v2 has no limit that covers all processes and the kernel's writeback.
    const FILE: &str = "/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device";
    const LOOP_MAJOR: u32 = 7;

    pub fn is_possible() -> bool {
        crate::binaries::is_root() && Path::new(Self::FILE).exists()
    }

    /// `place` is a directory on the device. Fails unless a write then takes as long as it should.
    pub fn set(place: &Path, bytes_a_second: u64) -> anyhow::Result<WriteLimit> {
        let device = place.metadata()?.dev();
        ensure!(rustix::fs::major(device) == Self::LOOP_MAJOR, "{} is on no loop device", place.display());
        let limit = WriteLimit { device: format!("{}:{}", Self::LOOP_MAJOR, rustix::fs::minor(device)) };
        std::fs::write(Self::FILE, format!("{} {bytes_a_second}", limit.device))?;
        let mut file = tempfile::tempfile_in(place)?;
        let began = Instant::now();
        file.write_all(&vec![1; bytes_a_second as usize])?;
        file.sync_data()?;
        ensure!(began.elapsed() > Duration::from_millis(700), "{limit:?} has no effect");
        Ok(limit)
    }
}

impl Drop for WriteLimit {
    fn drop(&mut self) {
        let _ = std::fs::write(Self::FILE, format!("{} 0", self.device));
    }
}

fn make_file_system(disk: &Path) -> anyhow::Result<()> {
    // No blocks are reserved for root, as on most data disks.
    run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(disk)).map(drop)
}

pub(crate) fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn free(place: &Path) -> anyhow::Result<u64> {
    let stats = rustix::fs::statvfs(place)?;
    Ok(stats.f_bavail * stats.f_frsize)
}

pub fn used(place: &Path) -> anyhow::Result<u64> {
    let stats = rustix::fs::statvfs(place)?;
    Ok((stats.f_blocks - stats.f_bfree) * stats.f_frsize)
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
