//! Promise: data stored by an earlier release opens intact: the map, replicas, options and rows.

use anyhow::ensure;
use quorate_integration::{binaries, driver};
use std::time::Duration;
use tokio::process::Command;

/// Each format version starts, checks and stops four nodes with nine instances.
const LIMIT: Duration = Duration::from_secs(300);
/// The archives hold data of this major, which no other can open.
const MADE_BY: &str = "(PostgreSQL) 15.";

#[tokio::test]
async fn what_earlier_releases_stored_opens_whole() -> anyhow::Result<()> {
    let said = std::process::Command::new(binaries::postgres("postgres")?).arg("--version").output()?;
    let version = String::from_utf8_lossy(&said.stdout).into_owned();
    if !version.contains(MADE_BY) || !binaries::is_root() {
        eprintln!("left out: it needs root and PostgreSQL 15, and this is {}", version.trim());
        return Ok(());
    }
    let mut command = Command::new(binaries::python()?);
    command.arg(binaries::sources().join("released/open.py")).arg(binaries::quorate()?);
    let said = driver::run(command, "", LIMIT).await?;
    eprint!("{}{}", said.out, said.err);
    ensure!(said.success, "stored data does not open as it was");
    Ok(())
}
