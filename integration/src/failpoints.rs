//! Kills the coordinator at a chosen step and verifies its death. The cluster needs the option `failpoints`.
//!
//! Names omit the prefix `coordinator::`. With the suffix `*2`, the daemon dies on its second visit.

use crate::admin::AdminClient;
use crate::cluster::{Cluster, Node};
use crate::process::OsProcess;
use crate::wait;
use anyhow::{Context, ensure};
use std::collections::BTreeSet;
use std::time::Duration;

const LEADER_LIMIT: Duration = Duration::from_secs(20);
/// Limit for a daemon to reach its failpoint.
const DEATH_LIMIT: Duration = Duration::from_secs(30);
/// Limit for the instances of a dead daemon to exit.
const INSTANCES_LIMIT: Duration = Duration::from_secs(10);

/// The node that reports itself as the map's leader, and therefore coordinates.
pub async fn leader(cluster: &Cluster) -> anyhow::Result<Node> {
    leader_of(cluster.nodes()).await
}

/// Like [`leader`], asking only these nodes.
pub async fn leader_of(nodes: &[Node]) -> anyhow::Result<Node> {
    wait::until("one node leads", LEADER_LIMIT, async || {
        let mut leaders = Vec::new();
        for node in nodes {
            let Ok(admin) = AdminClient::open([node]).await else { continue };
            let rows = admin.nodes().await?;
            leaders.extend(
                rows.into_iter().find(|r| r.node == node.name && r.raft == "leader").map(|_| node.clone()),
            );
        }
        Ok(match leaders.as_slice() {
            [one] => Ok(one.clone()),
            _ => Err(leaders),
        })
    })
    .await
}

/// The daemon of `node` will die when its coordinator next comes to `point`.
pub async fn arm(node: &Node, point: &str) -> anyhow::Result<()> {
    let (name, action) = match point.split_once('*') {
        None => (point, "return".to_owned()),
        Some((name, time)) => (name, format!("{}*off->return", time.parse::<u32>()?.saturating_sub(1))),
    };
    let admin = AdminClient::open([node]).await?;
    admin.rows(&format!("FAILPOINT 'coordinator::{name}' '{action}'")).await.map(drop)
}

/// Waits until the daemon has died, and its instances with it.
pub async fn wait_dead(cluster: &Cluster, node: &Node, point: &str) -> anyhow::Result<()> {
    wait::until_true(&format!("{} dead at {point}", node.name), DEATH_LIMIT, || {
        OsProcess::of(node.pid).is_none_or(|p| !p.is_alive())
    })
    .await
    .context("the failpoint had no effect")?;
    wait::until(&format!("no instance of {} left", node.name), INSTANCES_LIMIT, async || {
        let left = cluster.processes_of(&node.name)?;
        Ok(if left.is_empty() { Ok(()) } else { Err(left) })
    })
    .await
}

/// The steps that coordinators have passed. A daemon's list dies with it, so tests collect it after each
/// round.
#[derive(Debug, Default)]
pub struct PassedSteps(BTreeSet<String>);

impl PassedSteps {
    /// Adds the steps that these daemons have passed.
    pub async fn collect(&mut self, nodes: &[Node]) -> anyhow::Result<()> {
        for node in nodes {
            for row in AdminClient::open([node]).await?.rows("SHOW FAILPOINTS").await? {
                self.0.insert(step_of(row.text("name")?.trim_start_matches("coordinator::")));
            }
        }
        Ok(())
    }

    /// Checks that `tried` covers every passed step within `scopes`, so that a new step cannot go untested.
    pub fn check_covered(&self, scopes: &[&str], tried: &[&[&str]]) -> anyhow::Result<()> {
        let tried: BTreeSet<String> = tried.iter().copied().flatten().map(|point| step_of(point)).collect();
        let within = |step: &&String| step.split("::").next().is_some_and(|scope| scopes.contains(&scope));
        let forgotten: Vec<&String> = self.0.difference(&tried).filter(within).collect();
        ensure!(forgotten.is_empty(), "steps without a failpoint test: {forgotten:?}");
        ensure!(self.0.iter().any(|step| within(&step)), "no step was passed at all");
        Ok(())
    }
}

/// Strips `before_` and `after_`: the map is the same before a step and after the preceding one.
fn step_of(point: &str) -> String {
    let name = point.split('*').next().unwrap_or(point);
    let (scope, step) = name.rsplit_once("::").unwrap_or(("", name));
    let step = step.strip_prefix("before_").or(step.strip_prefix("after_")).unwrap_or(step);
    format!("{scope}::{step}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sides_of_a_step_are_one_step() {
        assert_eq!(step_of("electing::before_fence"), "electing::fence");
        assert_eq!(step_of("create::after_opening*2"), "create::opening");
    }
}
