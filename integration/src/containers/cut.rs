//! Cuts the network between two sides, in one direction or both, wholly or in part.
//!
//! A container silently drops what arrives from the other side. Clients come from the network's gateway, so they still
//! reach both. The rules end with their container.

use super::{ContainerState, namespace};
use crate::wait;
use anyhow::ensure;
use futures::future::try_join_all;
use std::time::Duration;

const TABLE: &str = "inet chaos";
/// Nodes send heartbeats many times a second.
const TRAFFIC_LIMIT: Duration = Duration::from_secs(30);

/// The percentage of packets that are lost on their way to the nodes that are cut off, and from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketLoss {
    pub inbound: u32,
    pub outbound: u32,
}

impl PacketLoss {
    pub const TOTAL: PacketLoss = PacketLoss { inbound: 100, outbound: 100 };
}

/// The containers that drop packets.
pub struct NetworkCut(Vec<ContainerState>);

impl NetworkCut {
    /// Separates `nodes` from the other containers, and returns once each direction with a loss has dropped packets.
    pub async fn make(
        containers: Vec<ContainerState>,
        nodes: &[&str],
        loss: PacketLoss,
    ) -> anyhow::Result<NetworkCut> {
        let (one, other): (Vec<_>, Vec<_>) = containers.into_iter().partition(|c| nodes.contains(&&*c.node));
        ensure!(!one.is_empty() && !other.is_empty(), "{nodes:?} is not a side");
        let mut directions = vec![(&one, &other, loss.inbound), (&other, &one, loss.outbound)];
        directions.retain(|(_, _, percent)| *percent > 0);
        try_join_all(directions.iter().map(|(to, from, percent)| ignore(to, from, *percent))).await?;
        for (side, ..) in &directions {
            wait::until("dropped packets", TRAFFIC_LIMIT, async || {
                let rules = nft(side, &format!("list table {TABLE}")).await?;
                Ok(if rules.iter().any(|rule| dropped(rule) > 0) { Ok(()) } else { Err(rules) })
            })
            .await?;
        }
        Ok(NetworkCut(directions.into_iter().flat_map(|(side, ..)| side.clone()).collect()))
    }

    /// Returns the number of packets that were dropped by the containers that have not ended meanwhile.
    pub async fn mend(mut self) -> anyhow::Result<u64> {
        self.0.retain(|container| namespace::process(container).is_ok());
        let rules = nft(&self.0, &format!("list table {TABLE}")).await?;
        nft(&self.0, &format!("delete table {TABLE}")).await?;
        Ok(rules.iter().map(|rule| dropped(rule)).sum())
    }
}

async fn ignore(side: &[ContainerState], other: &[ContainerState], percent: u32) -> anyhow::Result<()> {
    let chance = if percent < 100 { format!("numgen random mod 100 < {percent}") } else { String::new() };
    let rules = format!(
        "add table {TABLE}; add chain {TABLE} cut {{ type filter hook input priority 0; }}; \
         add rule {TABLE} cut ip saddr {{ {} }} {chance} counter drop",
        namespace::addresses(other)
    );
    nft(side, &rules).await.map(drop)
}

/// Lets these containers send nothing more to `peers`, not even the end of a connection when they are killed.
pub(super) async fn silence(containers: &[ContainerState], peers: &[ContainerState]) -> anyhow::Result<()> {
    let rules = format!(
        "add table {TABLE}; add chain {TABLE} silence {{ type filter hook output priority 0; }}; \
         add rule {TABLE} silence ip daddr {{ {} }} drop",
        namespace::addresses(peers)
    );
    nft(containers, &rules).await.map(drop)
}

async fn nft(containers: &[ContainerState], commands: &str) -> anyhow::Result<Vec<String>> {
    try_join_all(containers.iter().map(async |container| namespace::run(container, "nft", &[commands]).await))
        .await
}

fn dropped(rules: &str) -> u64 {
    let count =
        rules.split_once("counter packets ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    count.unwrap_or(0)
}
