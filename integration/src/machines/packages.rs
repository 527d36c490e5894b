//! Packages of the daemon under test.

use super::shell::on_host;
use crate::binaries;
use anyhow::Context;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// Builds the `deb` or `rpm` in `directory`, in place of an earlier one. A higher revision is an upgrade.
pub async fn build(format: &str, revision: u32, directory: &Path) -> anyhow::Result<PathBuf> {
    let mut build = Command::new(binaries::sources().join("../packages/build"));
    build
        .args(["--only", format, "--revision", &revision.to_string()])
        .arg(binaries::quorate()?)
        .arg(directory);
    // Compressing an unoptimised daemon takes longer than all the rest. The manual's test installs a compressed one.
    build.env("DPKG_DEB_COMPRESSOR_LEVEL", "0");
    let output = on_host(&mut build).await?;
    Ok(output.lines().last().context("packages/build names no file")?.into())
}

/// Runs a command line in the repository, with the daemon under test and `target` in place of Cargo's directory.
pub async fn in_repository(line: &str, target: &Path) -> anyhow::Result<String> {
    let mut shell = Command::new("bash");
    shell.args(["-ec", line]).current_dir(binaries::sources().join(".."));
    shell.env("QUORATE_BIN", binaries::quorate()?.canonicalize()?).env("CARGO_TARGET_DIR", target);
    on_host(shell.env_remove("MAKEFLAGS")).await
}
