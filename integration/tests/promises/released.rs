//! Promise: data stored by an earlier release opens intact: the map, replicas, options and rows.

use anyhow::ensure;
use quorate_integration::{binaries, driver, size};
use std::time::Duration;
use tokio::process::Command;

/// The limit for one format, whose test starts, checks and stops four nodes with nine instances.
const LIMIT: Duration = Duration::from_secs(360);
/// The archives hold data of this major, which no other can open.
const MADE_BY: &str = "(PostgreSQL) 15.";

#[tokio::test]
async fn data_of_earlier_releases_opens_intact() -> anyhow::Result<()> {
    let output = std::process::Command::new(binaries::postgres("postgres")?).arg("--version").output()?;
    let version = String::from_utf8_lossy(&output.stdout).into_owned();
    if !version.contains(MADE_BY) || !binaries::is_root() {
        eprintln!("left out: it needs root and PostgreSQL 15, and this is {}", version.trim());
        return Ok(());
    }
    // What a killed run has left must not fail the next one.
    std::fs::create_dir_all("/tmp/released/quorate-1")?;
    let archives = (1..).map(|format| binaries::sources().join(format!("released/format-{format}.tar.xz")));
    let archives: Vec<_> = archives.take_while(|archive| archive.exists()).collect();
    ensure!(!archives.is_empty(), "integration/released has no archive");
    for archive in size::select(&archives, &archives[archives.len().saturating_sub(2)..]) {
        let mut command = Command::new(binaries::python()?);
        command.arg(binaries::sources().join("released/open.py")).arg(binaries::quorate()?).arg(archive);
        let output = driver::run(command, "", LIMIT).await?;
        eprint!("{}", output.err);
        ensure!(output.success, "stored data does not open as it was: {}", output.out);
        eprint!("{}", output.out);
    }
    Ok(())
}
