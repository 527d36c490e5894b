//! What a machine's admin socket says about its cluster.

use anyhow::{Context, ensure};
use quorate_integration::admin::AdminRow;
use quorate_integration::machines::TestMachine;
use quorate_integration::wait;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

pub const LIMIT: Duration = Duration::from_secs(120);
/// Each look starts several processes.
const PAUSE: Duration = Duration::from_millis(200);

pub async fn rows(machine: &TestMachine, statement: &str) -> anyhow::Result<Vec<AdminRow>> {
    let json = machine.run(&format!("sudo quorate admin -o json '{statement}'")).await?;
    let rows: Vec<BTreeMap<String, Value>> = serde_json::from_str(&json).context(json)?;
    let text = |value: Value| match value {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    };
    Ok(rows.into_iter().map(|row| AdminRow(row.into_iter().map(|(k, v)| (k, text(v))).collect())).collect())
}

/// The rows of a statement, each as its values of `columns` with spaces between them, sorted.
pub async fn lines(machine: &TestMachine, statement: &str, columns: &[&str]) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for row in rows(machine, statement).await? {
        lines.push(
            columns.iter().map(|column| row.text(column)).collect::<anyhow::Result<Vec<_>>>()?.join(" "),
        );
    }
    lines.sort();
    Ok(lines)
}

/// Waits until `probe` succeeds.
pub async fn eventually<T>(what: &str, probe: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    wait::until(what, LIMIT, async || {
        let seen = probe().await.map_err(|error| format!("{error:#}"));
        if seen.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(seen)
    })
    .await
}

/// Waits until exactly these nodes are members, all alive, and the map has its voters.
pub async fn wait_members(machine: &TestMachine, names: &[&str]) -> anyhow::Result<()> {
    let wanted: Vec<String> = names.iter().map(|name| format!("{name} alive member")).collect();
    eventually("the members", async || {
        let nodes = lines(machine, "SHOW NODES", &["node", "state", "membership"]).await?;
        ensure!(nodes == wanted, "{nodes:?}");
        let voters = voters(machine).await?;
        ensure!(voters.len() == if names.len() < 3 { 1 } else { 3 }, "voters: {voters:?}");
        Ok(())
    })
    .await
}

/// The nodes that vote in the map.
pub async fn voters(machine: &TestMachine) -> anyhow::Result<Vec<String>> {
    let nodes = lines(machine, "SHOW NODES", &["node", "raft"]).await?;
    let voters =
        nodes.iter().filter_map(|line| line.strip_suffix(" leader").or(line.strip_suffix(" follower")));
    Ok(voters.map(str::to_owned).collect())
}

/// Waits until the only database is open with three running voters and no operation runs. Returns their nodes, the
/// primary's first.
pub async fn wait_whole(machine: &TestMachine) -> anyhow::Result<Vec<String>> {
    eventually("the database is whole", async || {
        let operations = lines(machine, "SHOW OPERATIONS", &["state", "kind", "step", "error"]).await?;
        ensure!(operations.iter().all(|line| line.starts_with("done")), "{operations:?}");
        let replicas = lines(machine, "SHOW REPLICAS", &["role", "state", "node", "reason"]).await?;
        let wanted = ["primary running ", "secondary running ", "secondary running "];
        let nodes: Vec<String> = replicas
            .iter()
            .zip(wanted)
            .filter_map(|(line, start)| Some(line.strip_prefix(start)?.trim().to_owned()))
            .collect();
        ensure!(replicas.len() == 3 && nodes.len() == 3, "{replicas:?}");
        let databases = lines(machine, "SHOW DATABASES", &["phase", "open"]).await?;
        ensure!(databases == ["stable true"], "{databases:?}");
        Ok(nodes)
    })
    .await
}
