//! The files that every machine starts with: Debian with systemd and PostgreSQL, and without Quorate.

use super::shell::{ShellOutcome, on_host};
use crate::binaries;
use anyhow::Context;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// What a server usually has, and the tools for the faults.
const PACKAGES: &str = "systemd,systemd-sysv,dbus,sudo,nftables,faketime,iproute2,procps,openssl";
/// The first run downloads Debian.
const BUILD_LIMIT: Duration = Duration::from_secs(30 * 60);

/// Unpacks the base archive once, beside it.
pub async fn unpacked() -> anyhow::Result<PathBuf> {
    let mut make = Command::new(binaries::sources().join("../docker/make-base"));
    make.args(["--archive", "--include", PACKAGES]);
    let archive = ShellOutcome::of("docker/make-base", &mut make, BUILD_LIMIT).await?.succeeded()?.stdout;
    let archive = Path::new(&archive);
    let made = archive.metadata()?.modified()?.duration_since(std::time::UNIX_EPOCH)?.as_secs();
    let tree = archive.with_extension(format!("{made}.tree"));
    if !tree.is_dir() {
        let unfinished = tempfile::tempdir_in(archive.parent().context("the archive's directory")?)?;
        let files = unfinished.path().join("files");
        std::fs::create_dir(&files)?;
        on_host(Command::new("tar").arg("--numeric-owner").arg("-xf").arg(archive).arg("-C").arg(&files))
            .await?;
        // Another test may have been faster.
        std::fs::rename(&files, &tree).or_else(|error| if tree.is_dir() { Ok(()) } else { Err(error) })?;
    }
    Ok(tree)
}

/// Installs `ip`, the only tool of the boot script that a minimal system lacks.
pub async fn install_tools() -> anyhow::Result<()> {
    if binaries::system("ip").is_err() {
        let install = "apt-get update -qq; apt-get install -y -qq --no-install-recommends iproute2";
        let mut shell = Command::new("sh");
        shell.args(["-c", install]).env("DEBIAN_FRONTEND", "noninteractive");
        on_host(&mut shell).await.context("installing iproute2")?;
    }
    Ok(())
}
