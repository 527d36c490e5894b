//! Cuts the network between two sides.
//!
//! Each container silently drops what arrives from the other side. Clients come from the network's gateway, so they
//! still reach both. The rules are set from outside, so the nodes need no capability, and end with their container.

use super::ContainerState;
use super::engine::{self, COMMAND_LIMIT};
use crate::{binaries, wait};
use anyhow::ensure;
use futures::future::try_join_all;
use std::time::Duration;
use tokio::process::Command;

const TABLE: &str = "inet chaos";
/// Nodes send heartbeats many times a second.
const TRAFFIC_LIMIT: Duration = Duration::from_secs(30);

pub struct NetworkCut {
    sides: [Vec<ContainerState>; 2],
}

impl NetworkCut {
    /// Separates `nodes` from the other containers, and returns once both sides have dropped packets.
    pub async fn make(containers: Vec<ContainerState>, nodes: &[&str]) -> anyhow::Result<NetworkCut> {
        let (one, other): (Vec<_>, Vec<_>) = containers.into_iter().partition(|c| nodes.contains(&&*c.node));
        ensure!(!one.is_empty() && !other.is_empty(), "{nodes:?} is not a side");
        tokio::try_join!(ignore(&one, &other), ignore(&other, &one))?;
        for side in [&one, &other] {
            wait::until("dropped packets", TRAFFIC_LIMIT, async || {
                let rules = nft(side, &format!("list table {TABLE}")).await?;
                Ok(if rules.iter().any(|rule| dropped(rule) > 0) { Ok(()) } else { Err(rules) })
            })
            .await?;
        }
        Ok(NetworkCut { sides: [one, other] })
    }

    /// For containers that have ended, by the beginning of their names.
    pub fn forget(&mut self, prefix: &str) {
        self.sides.iter_mut().for_each(|side| side.retain(|container| !container.node.starts_with(prefix)));
    }

    /// Returns the number of packets that were dropped.
    pub async fn mend(self) -> anyhow::Result<u64> {
        let all = self.sides.concat();
        let rules = nft(&all, &format!("list table {TABLE}")).await?;
        nft(&all, &format!("delete table {TABLE}")).await?;
        Ok(rules.iter().map(|rule| dropped(rule)).sum())
    }
}

async fn ignore(side: &[ContainerState], other: &[ContainerState]) -> anyhow::Result<()> {
    let addresses: Vec<&str> = other.iter().map(|container| container.address.as_str()).collect();
    let rules = format!(
        "add table {TABLE}; add chain {TABLE} cut {{ type filter hook input priority 0; }}; \
         add rule {TABLE} cut ip saddr {{ {} }} counter drop",
        addresses.join(", ")
    );
    nft(side, &rules).await.map(drop)
}

/// Runs `nft` in the network namespace of each container.
async fn nft(containers: &[ContainerState], commands: &str) -> anyhow::Result<Vec<String>> {
    try_join_all(containers.iter().map(async |container| {
        // With an engine on another machine, the pid would be a stranger's.
        let groups = std::fs::read_to_string(format!("/proc/{}/cgroup", container.pid)).unwrap_or_default();
        ensure!(
            groups.contains(&container.id),
            "{} is no process of this machine: {container:?}",
            container.node
        );
        let mut command = Command::new(if binaries::is_root() { "env" } else { "sudo" });
        command.args(["nsenter", "--net", "--target", &container.pid.to_string()]);
        engine::output(command.arg(binaries::system("nft")?).arg(commands), COMMAND_LIMIT).await
    }))
    .await
}

fn dropped(rules: &str) -> u64 {
    let count =
        rules.split_once("counter packets ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    count.unwrap_or(0)
}
