//! Gives a node a new container: with its volume at another address, or with an empty volume.

use super::engine::{self, docker};
use super::health::ensure_no_panic;
use super::{ComposeCluster, HEAL_LIMIT};
use crate::wait;
use anyhow::{Context, ensure};
use std::time::Duration;

/// The commands of `docs/containers.md` that give a node an empty volume.
pub const EMPTY_VOLUME: [&str; 3] =
    ["docker compose rm --stop --force n3", "docker volume rm quorate_n3", "docker compose up -d n3"];
/// The command of `docs/containers.md` that lets it take its old place.
pub const REPLACE_NODE: &str = "docker compose exec -T n3 quorate join --replace n3";

/// What the entrypoint logs while it waits for that command.
const REFUSED: &str = "The join was refused";
const REST: Duration = Duration::from_millis(200);

impl ComposeCluster {
    /// Replaces the containers of these nodes by new ones at other addresses. Returns each change as a text.
    pub async fn recreate_elsewhere(&self, nodes: &[&str]) -> anyhow::Result<Vec<String>> {
        let mut old = self.containers().await?;
        old.retain(|container| nodes.contains(&container.node.as_str()));
        let ids: Vec<&str> = old.iter().map(|container| container.id.as_str()).collect();
        docker(&[&["stop", "--time", "60"], &ids[..]].concat()).await?;
        futures::future::try_join_all(old.iter().map(ensure_no_panic)).await?;
        docker(&[&["rm"], &ids[..]].concat()).await?;

        let addresses: Vec<&str> = old.iter().map(|container| container.address.as_str()).collect();
        let squatters = self.occupy(&addresses).await?;
        self.compose(&[&["up", "-d"], nodes].concat()).await?;
        for squatter in squatters {
            docker(&["rm", "--force", &squatter]).await?;
        }

        let mut changes = Vec::new();
        for before in &old {
            let after = self.expect_status(&before.node, "running").await?;
            ensure!(after.id != before.id && after.address != before.address, "{before:?} became {after:?}");
            changes.push(format!("{} from {} to {}", before.node, before.address, after.address));
        }
        Ok(changes)
    }

    /// Keeps the next containers from getting these addresses, and returns the idle containers that hold them.
    ///
    /// The engine hands out the lowest free addresses, and takes no wish on a network without a configured subnet.
    async fn occupy(&self, addresses: &[&str]) -> anyhow::Result<Vec<String>> {
        let (label, network) = (self.label(), format!("{}_default", self.project));
        let run = ["run", "--detach", "--label", &label, "--network", &network, &self.image, "sleep", "600"];
        let (mut holders, mut others) = (Vec::new(), Vec::new());
        while others.len() < addresses.len() && holders.len() < addresses.len() {
            let id = docker(&run).await?;
            let got = engine::inspect(&[&id]).await?.pop().context("no such container")?.address;
            if addresses.contains(&got.as_str()) { holders.push(id) } else { others.push(id) }
        }
        for id in others {
            docker(&["rm", "--force", &id]).await?;
        }
        Ok(holders)
    }

    /// Gives a node an empty volume, and returns when its container says that it may not join.
    pub async fn empty_volume(&self, node: &str) -> anyhow::Result<()> {
        ensure_no_panic(&self.container(node).await?).await?;
        let [remove_container, remove_volume, start] = EMPTY_VOLUME;
        self.as_in_manual(remove_container, node).await?;
        self.as_in_manual(remove_volume, node).await?;
        if let Ok(rig) = self.rig() {
            // The engine forgets a volume on a device, but leaves its contents.
            rig.node(node)?.disk.erase().await?;
        }
        self.as_in_manual(start, node).await?;
        let container = self.container(node).await?;
        wait::until(&format!("the refusal of the empty {node}"), HEAL_LIMIT, async || {
            let log = engine::log(&container.id, "20").await?;
            if log.contains(REFUSED) && log.contains(&REPLACE_NODE.replace("n3", node)) {
                return Ok(Ok(()));
            }
            tokio::time::sleep(REST).await;
            Ok(Err(log))
        })
        .await
    }
}
