//! Containers whose daemons lack a safety mechanism, for the controls of a chaos run.

use super::ComposeCluster;
use super::engine::{self, COMMAND_LIMIT};
use crate::binaries;
use anyhow::{Context, bail};
use std::path::Path;
use tokio::process::Command;

/// The variable that names the mechanism. Only a daemon with debug assertions knows it.
const SWITCH: &str = "QUORATE_TEST_WITHOUT";

/// Whether the variable's name is anywhere in this program.
pub fn has_switch(daemon: &Path) -> anyhow::Result<bool> {
    let search = std::process::Command::new("grep").args(["-qF", SWITCH]).arg(daemon).status();
    match search.context("starting grep")?.code() {
        Some(0) => Ok(true),
        Some(1) => Ok(false),
        _ => bail!("{} cannot be searched", daemon.display()),
    }
}

impl ComposeCluster {
    /// Like [`ComposeCluster::build`], with this program's own daemon. The variable is set in the image, so that the
    /// compose file need not know it.
    pub async fn build_without(mechanism: &str) -> anyhow::Result<ComposeCluster> {
        let cluster = ComposeCluster::build_of(&binaries::built_quorate()?).await?;
        let script = r#"printf 'FROM %s\nENV %s\n' "$0" "$1" | docker build --quiet --force-rm --tag "$0" -"#;
        let arguments = ["-c", script, &cluster.image, &format!("{SWITCH}={mechanism}")];
        engine::output(Command::new("sh").args(arguments), COMMAND_LIMIT).await?;
        Ok(cluster)
    }
}
