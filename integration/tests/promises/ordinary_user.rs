//! Promise: a cluster runs and fails over without root. Instances run as the daemon's user.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::process::OsProcess;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, nemesis, size, with_cluster,
};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(20);

#[test]
fn a_cluster_needs_no_root() {
    let options = ClusterOptions { nodes: size::pick(3, 4), ordinary: true, ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 4)).await?;
        ledger.progress(100, LIMIT).await?;
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        nemesis::kill_postmaster(before.primary()?)?;
        ledger.progress(100, LIMIT).await?;
        let mut lost = before.primary()?.node.clone();
        if size::is_full() {
            let whole = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            lost = whole.primary()?.node.clone();
            nemesis::kill_node(cluster, &lost)?;
            cluster.wait_failover(DEMO_DATABASE, &lost, HEAL_LIMIT).await?;
            cluster.start_node(&lost).await?;
            ledger.progress(100, LIMIT).await?;
        }
        let verdict = ledger.end(&cluster.others(&lost)[0].app()).await?;
        eprintln!("{verdict}");
        verdict.verify()?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let users = users(cluster)?;
        eprintln!("run by: {users:?}");
        ensure!(!users.contains(&0) && users.len() == 1, "run by {users:?}");
        Ok(())
    });
}

/// The uids of all daemon and instance processes.
fn users(cluster: &Cluster) -> anyhow::Result<std::collections::BTreeSet<u32>> {
    let mut users = std::collections::BTreeSet::new();
    for node in cluster.nodes() {
        let processes: Vec<OsProcess> = cluster.processes_of(&node.name)?;
        ensure!(processes.iter().any(|p| p.pid == node.pid), "{} does not run", node.name);
        for process in processes {
            // The process may have exited.
            if let Ok(metadata) = std::fs::metadata(format!("/proc/{}", process.pid)) {
                users.insert(metadata.uid());
            }
        }
    }
    users.first().context("no process")?;
    Ok(users)
}
