//! Makes every write to a node's file system hang.

use crate::binaries;
use anyhow::{Context, ensure};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

const LOOP_MAJOR: u32 = 7;
/// Writers to a frozen file system cannot be killed, so a shell thaws it however this process ends. The shell stays in
/// the directory, since a path through a container's process may vanish.
const SCRIPT: &str = r#"trap '' PIPE TERM; "$0" --freeze . || exit; echo; read -r _; "$0" --unfreeze ."#;

/// Refuses a directory that is not the mount point of a loop device, so that no fault strikes the host's disk.
pub fn ensure_loop_mount(directory: &Path) -> anyhow::Result<()> {
    let device = directory.metadata()?.dev();
    let parent_device = directory.join("..").metadata()?.dev();
    let is_loop_mount = rustix::fs::major(device) == LOOP_MAJOR && device != parent_device;
    ensure!(is_loop_mount, "{} is not a disk of its own", directory.display());
    Ok(())
}

/// The file system is frozen until this is dropped.
pub struct FrozenDisk(Child);

impl FrozenDisk {
    pub fn freeze(directory: &Path) -> anyhow::Result<FrozenDisk> {
        ensure_loop_mount(directory)?;
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT]).arg(binaries::system("fsfreeze")?).current_dir(directory);
        shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut frozen = FrozenDisk(shell.spawn()?);
        let mut output = frozen.0.stdout.take().context("no pipe")?;
        output.read_exact(&mut [0]).context("fsfreeze has failed")?;
        Ok(frozen)
    }

    /// Fails unless the file system was still frozen.
    pub fn thaw(mut self) -> anyhow::Result<()> {
        ensure!(self.0.wait()?.success(), "the disk was not frozen to the end");
        Ok(())
    }
}

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        // Waiting closes the shell's input.
        let _ = self.0.wait();
    }
}
