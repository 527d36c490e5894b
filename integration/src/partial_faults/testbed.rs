//! Three nodes with default settings, each in a network namespace of its own.

use super::catalogue::PartialFault;
use super::clients::{MeteredNode, OutageMeter};
use super::inject::FaultSite;
use crate::admin::{AdminClient, AdminRow};
use crate::cluster::HEAL_LIMIT;
use crate::disks::LoopDisks;
use crate::joined::{JoinedCluster, machine_of};
use crate::ledger::{Ledger, LedgerPlan};
use crate::namespaces::SwitchedNetwork;
use crate::slow_flushes::SlowFlushes;
use crate::{DEMO_DATABASE, logs, panics, service, wait};
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const MACHINES: [u16; 3] = [1, 2, 3];
const LEDGER_PACE: Duration = Duration::from_millis(50);
/// Replies that a fault has held back get this long to arrive. After that their outcome counts as unknown.
const LATE_REPLIES: Duration = Duration::from_secs(1);

/// The fields are dropped in this order: the processes end before their disks and their directory go.
pub struct NamespaceCluster {
    pub nodes: JoinedCluster,
    network: SwitchedNetwork,
    flushes: Vec<SlowFlushes>,
    disks: Option<LoopDisks>,
    directory: Directory,
}

struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        service::remove(&self.0);
    }
}

impl NamespaceCluster {
    /// Makes machines below `parent` that have what the fault needs, and starts nothing.
    pub fn prepare(parent: &Path, fault: Option<PartialFault>) -> anyhow::Result<NamespaceCluster> {
        let network = SwitchedNetwork::create(MACHINES.len(), fault.map_or(1500, PartialFault::mtu))?;
        let mut nodes = JoinedCluster::create_in(parent)?;
        let directory = Directory(nodes.directory().to_owned());
        nodes.networks = MACHINES.into_iter().zip(network.machines.iter().cloned()).collect();
        let mut flushes = Vec::new();
        if fault == Some(PartialFault::SlowDisk) {
            for machine in MACHINES {
                let prepared = SlowFlushes::prepare(&directory.0.join(format!("flushes-{machine}")))?;
                nodes.environments.insert(machine, prepared.environment().to_vec());
                flushes.push(prepared);
            }
        }
        let mut disks = None;
        if matches!(fault, Some(PartialFault::HungDisk | PartialFault::FullDisk)) {
            let places = MACHINES.map(|machine| nodes.node(machine).data_dir);
            disks = Some(LoopDisks::mount(&directory.0, &places)?.context("this fault needs loop devices")?);
            // A new node needs an empty directory.
            places.iter().try_for_each(|place| std::fs::remove_dir(place.join("lost+found")))?;
        }
        Ok(NamespaceCluster { nodes, network, flushes, disks, directory })
    }

    pub async fn start(&mut self) -> anyhow::Result<()> {
        for (index, machine) in MACHINES.into_iter().enumerate() {
            let node = self.nodes.node(machine);
            self.network.publish(index, &[node.client, node.admin, node.http]).await?;
        }
        self.nodes.found("").await.context("starting the cluster")
    }

    /// Waits for three voters of the map and three healthy replicas. Returns the leader's machine and the primary's.
    pub async fn roles(&self) -> anyhow::Result<(u16, u16)> {
        let admin = self.nodes.admin(MACHINES[0]).await?;
        wait::until("a whole cluster", HEAL_LIMIT, async || {
            let nodes = admin.nodes().await?;
            let leader = nodes.iter().find(|node| node.raft == "leader").context("no leader")?;
            ensure!(nodes.iter().filter(|node| node.raft == "follower").count() == 2, "{nodes:?}");
            let view = admin.database(DEMO_DATABASE).await?;
            let roles = (machine_of(&leader.node)?, machine_of(&view.primary()?.node)?);
            Ok(if view.is_healthy_with(3) { Ok(roles) } else { Err(view) })
        })
        .await
    }

    pub async fn begin_clients(&self) -> anyhow::Result<(Ledger, OutageMeter)> {
        let entries = MACHINES.map(|machine| {
            let node = self.nodes.node(machine);
            MeteredNode { endpoint: node.app(), health_port: node.http, health_path: "/healthz" }
        });
        let ports = entries.clone().map(|entry| entry.endpoint);
        let plan = LedgerPlan::over(&ports, 4).paced(LEDGER_PACE);
        tokio::try_join!(Ledger::begin(plan), OutageMeter::begin(&ports[0], &entries))
    }

    /// Verifies the ledger through that machine, and that no daemon has ended or panicked. Returns the ledger's commits.
    pub async fn verify(&self, ledger: Ledger, machine: u16) -> anyhow::Result<usize> {
        let port = self.nodes.node(machine).app();
        let mut ending = std::pin::pin!(ledger.end(&port));
        let verdict = match tokio::time::timeout(LATE_REPLIES, &mut ending).await {
            Ok(verdict) => verdict?,
            Err(_) => {
                self.network.disconnect_clients();
                tokio::time::timeout(2 * HEAL_LIMIT, ending).await.context("the ledger does not end")??
            }
        };
        verdict.verify()?;
        panics::check_directory(&self.directory.0)?;
        for machine in MACHINES {
            let daemon = crate::process::OsProcess::of(self.nodes.node(machine).pid);
            ensure!(daemon.is_some_and(|daemon| daemon.is_alive()), "the daemon of m{machine} has ended");
        }
        Ok(verdict.acknowledged)
    }

    pub fn site(&self, victim: u16, peers: [u16; 2]) -> FaultSite<'_> {
        let network = |machine: u16| self.nodes.networks[&machine].clone();
        FaultSite {
            victim: network(victim),
            peers: peers.map(network).to_vec(),
            disk: self.disks.as_ref().map(|_| self.nodes.node(victim).data_dir),
            flushes: self.flushes.get(usize::from(victim) - 1),
        }
    }

    /// Writes the notes and the cluster's events to `trial.log`.
    pub async fn write_notes(&self, admin: &AdminClient, notes: &str) -> anyhow::Result<()> {
        let rows = admin.rows("SHOW EVENTS").await.unwrap_or_default();
        let line = |row: AdminRow| Vec::from_iter(row.0.into_values().flatten()).join(" | ");
        let events = Vec::from_iter(rows.into_iter().map(line)).join("\n");
        Ok(std::fs::write(self.directory.0.join("trial.log"), format!("{notes}\n{events}"))?)
    }

    pub fn copy_logs(&self, destination: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(destination)?;
        for log in logs::find(&self.directory.0) {
            let name = log.strip_prefix(&self.directory.0)?.to_string_lossy().replace('/', "-");
            // A node may delete a replica meanwhile.
            let _ = std::fs::copy(&log, destination.join(name));
        }
        Ok(())
    }
}
