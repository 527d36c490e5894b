//! The program that runs, and the one that is installed in its place.

use super::order::version_in;
use anyhow::Context;
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// It can be run even after a package has replaced the file.
pub const RUNNING: &str = "/proc/self/exe";

/// The path from which the daemon was started. Links are not resolved, since an installation may change one.
pub fn installed() -> anyhow::Result<PathBuf> {
    let name = PathBuf::from(std::env::args_os().next().context("the program has no name")?);
    if name.components().count() > 1 {
        return Ok(name);
    }
    let directories = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&directories).map(|dir| dir.join(&name)).find(|path| path.is_file());
    found.with_context(|| format!("{} is not in PATH", name.display()))
}

pub fn runs_installed() -> bool {
    let file = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    installed().is_ok_and(|path| file(&path) == file(Path::new(RUNNING)))
}

pub async fn installed_version(limit: Duration) -> anyhow::Result<String> {
    let path = installed()?;
    let asked = async {
        let output = tokio::process::Command::new(&path).arg("--version").kill_on_drop(true).output();
        let output = tokio::time::timeout(limit, output).await??;
        anyhow::ensure!(output.status.success(), "{}", output.status);
        Ok(version_in(&String::from_utf8_lossy(&output.stdout)).context("it prints no version")?.to_owned())
    };
    asked.await.with_context(|| format!("{} --version", path.display()))
}

/// Runs `program` with this process's command line.
pub fn again(program: &Path) -> Command {
    let (mut command, mut arguments) = (Command::new(program), std::env::args_os());
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    command
}

/// The kernel names a process after the path that was run, which may be one in `/proc`.
pub fn restore_name() {
    let name = installed().ok().and_then(|path| CString::new(path.file_name()?.as_bytes()).ok());
    if let Some(name) = name {
        let _ = rustix::thread::set_name(&name);
    }
}
