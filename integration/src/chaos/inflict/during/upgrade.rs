//! A fault during `quorate upgrade`. Two nodes get another file of the same program, which is enough for the command to
//! drain and restart them, and to keep them on trial.

use super::command::LongCommand;
use super::has;
use crate::admin::AdminRow;
use crate::binaries;
use crate::chaos::inflict::{LEAD_MS, Strike};
use crate::containers::engine::docker;
use crate::containers::rig::OWN_DIRECTORY;
use crate::upgrade::VERSION;
use anyhow::Context;
use tokio::process::Command;

/// A node that has lost its trial in the fault is waited for this long.
const FIRST_TIMEOUT: &str = "20s";
const SECOND_TIMEOUT: &str = "120s";

impl Strike<'_> {
    pub async fn during_upgrade(&self) -> anyhow::Result<String> {
        self.cluster.rig()?;
        let primary = self.settle().await?;
        // The command begins with the node that it talks to.
        let mut nodes = self.fault.order;
        nodes.sort_by_key(|node| *node != primary);
        let install = format!("cd {OWN_DIRECTORY}/bin && cp /usr/local/bin/quorate new && mv new quorate");
        for node in &nodes[..2] {
            docker(&["exec", &self.cluster.container(node).await?.id, "sh", "-c", &install]).await?;
        }

        let upgrade = self.upgrade(&nodes, FIRST_TIMEOUT)?;
        upgrade.reach(&format!("{} {primary}", if self.fault.coin { "):" } else { "restarting" })).await?;
        tokio::time::sleep(self.fault.millis_within(LEAD_MS)).await;
        // A further node may be restarting.
        let interruption = self.interrupt(&primary, |victims| victims == [&primary]).await?;

        let mut told = format!("{} while {} were upgraded", interruption.told, nodes[..2].join(" "));
        if let Some(error) = upgrade.failure_after(&interruption).await? {
            told += &format!(", which was repeated after \"{error}\"");
            // What the manual says. The first is refused until the claim of the former command has lapsed.
            self.order("FINISH UPGRADE").await?;
            for node in &nodes[..2] {
                self.order(&format!("UNDRAIN NODE {node}")).await?;
            }
            self.settle().await?;
            self.upgrade(&nodes, SECOND_TIMEOUT)?.succeed().await.with_context(|| told.clone())?;
        }
        let is_done = |row: &AdminRow| {
            row.boolean("runs_installed").unwrap_or(false)
                && has(row, "state", "settled")
                && has(row, "drain", "")
        };
        self.until("SHOW UPGRADE", |rows| Ok(rows.iter().all(is_done).then_some(())))
            .await
            .with_context(|| told.clone())?;
        self.settle().await?;
        Ok(told)
    }

    fn upgrade(&self, nodes: &[&str], timeout: &str) -> anyhow::Result<LongCommand> {
        let ports =
            Vec::from_iter(nodes.iter().map(|node| format!("127.0.0.1:{}", self.cluster.admin_port(node))));
        let mut command = Command::new(binaries::quorate()?);
        command.args(["upgrade", "--to", VERSION, "--healthy-for", "1s", "--timeout", timeout]);
        command.args(["--url", &format!("postgresql://admin:admin@{}", ports.join(","))]);
        LongCommand::start(command)
    }
}
