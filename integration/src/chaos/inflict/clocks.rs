//! Verifies that a node's daemon and its PostgreSQL read a wrong wall clock.

use crate::containers::engine::docker;
use crate::containers::{ComposeCluster, ContainerState, HEAL_LIMIT, NODES};
use crate::{DEMO_DATABASE, wait};
use anyhow::{Context, ensure};
use std::time::{SystemTime, UNIX_EPOCH};

/// `CHECK CLUSTER` rounds down, and leaves out the time of its question.
const TOLERANCE_S: u32 = 2;

pub async fn verify(
    cluster: &ComposeCluster,
    container: &ContainerState,
    offset_s: i32,
) -> anyhow::Result<()> {
    let node = container.node.as_str();
    let other = NODES.into_iter().find(|other| *other != node).context("no other node")?;
    wait::until(&format!("the clock of {node} is off by {offset_s} s"), HEAL_LIMIT, async || {
        let admin = cluster.admin(other).await?;
        let rows = admin.rows("CHECK CLUSTER").await?;
        let told = rows.iter().find_map(|row| offset_in(&row.text("detail").ok()?, node));
        ensure!(told.is_some_and(|told| told.abs_diff(offset_s) <= TOLERANCE_S), "{rows:?}");

        let view = admin.database(DEMO_DATABASE).await?;
        let Some(replica) = view.replicas.iter().find(|replica| replica.node == node) else {
            return Ok(Ok(()));
        };
        let socket = replica.socket.to_string_lossy();
        let psql = ["exec", &container.id, "psql", "-XAt", "-h", &socket, "-p", "5432", "-U", "quorate"];
        let query = ["-c", "SELECT extract(epoch FROM clock_timestamp())", &replica.database];
        let expected =
            || anyhow::Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64() + f64::from(offset_s));
        let earliest = expected()?;
        let read: f64 = docker(&[&psql[..], &query].concat()).await?.parse()?;
        Ok(if (earliest..=expected()?).contains(&read) {
            Ok(())
        } else {
            Err(format!("PostgreSQL reads {read}"))
        })
    })
    .await
}

fn offset_in(detail: &str, node: &str) -> Option<i32> {
    let (seconds, direction) = detail.strip_prefix(node)?.strip_prefix(" is ")?.split_once(" s ")?;
    Some(seconds.parse::<i32>().ok()? * if direction.starts_with("ahead") { 1 } else { -1 })
}
