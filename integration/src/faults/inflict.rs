//! Injects, verifies and undoes each kind of fault.

use super::{ClusterFault, ClusterFaultKind, RECOVERY_LIMIT, all_nodes};
use crate::admin::{DatabaseView, ReplicaRow};
use crate::cluster::Cluster;
use crate::damage::{self, FileDamage, VictimTable};
use crate::disks::DiskFiller;
use crate::links::{Cut, DirectedLink, Links};
use crate::nemesis::{self, FaultMissed, Pause};
use crate::{AdminClient, DEMO_DATABASE, wait};
use anyhow::{Context, anyhow, ensure};
use std::fmt;
use std::time::Duration;

pub struct InjectedFault {
    what: String,
    /// Whether the fault must have ended the primary's term.
    pub ends_term: bool,
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

fn done(what: String) -> InjectedFault {
    InjectedFault { what, ends_term: false }
}

fn ended(what: String) -> InjectedFault {
    InjectedFault { what, ends_term: true }
}

/// Injects, holds and undoes a fault. Fails if the fault did not have its intended effect.
pub async fn inflict(
    cluster: &mut Cluster,
    fault: &ClusterFault,
    view: &DatabaseView,
) -> anyhow::Result<InjectedFault> {
    let primary = view.primary()?.clone();
    let secondaries: Vec<ReplicaRow> = view.secondaries().cloned().collect();
    ensure!(!secondaries.is_empty(), "no secondary: {view:?}");
    let secondary = &secondaries[fault.pick % secondaries.len()];
    match fault.kind {
        ClusterFaultKind::KillPrimaryPostmaster => {
            nemesis::kill_postmaster(&primary)?;
            Ok(ended(format!("killed the postmaster of {}", name(&primary))))
        }
        ClusterFaultKind::KillSecondaryPostmaster | ClusterFaultKind::Savepoints => {
            nemesis::kill_postmaster(secondary)?;
            Ok(done(format!("killed the postmaster of {}", name(secondary))))
        }
        ClusterFaultKind::KillPrimaryNode => {
            let done = lose(cluster, &primary.node, fault.hold).await?;
            Ok(ended(done.what))
        }
        ClusterFaultKind::KillSecondaryNode => lose(cluster, &secondary.node, fault.hold).await,
        ClusterFaultKind::KillLeaderNode => {
            let leader = leader(cluster).await?;
            lose(cluster, &leader, fault.hold).await
        }
        ClusterFaultKind::RestartNode => {
            let node = cluster.nodes()[fault.pick % cluster.nodes().len()].name.clone();
            cluster.stop_node(&node).await?;
            cluster.start_node(&node).await?;
            Ok(done(format!("restarted {node}")))
        }
        ClusterFaultKind::PausePrimaryNode => pause(cluster, &primary.node, fault).await,
        ClusterFaultKind::PauseSecondaryNode => pause(cluster, &secondary.node, fault).await,
        ClusterFaultKind::PausePostmaster => {
            let of = &view.replicas[fault.pick % view.replicas.len()];
            freeze(nemesis::stop_postmaster(of)?, fault.hold).await?;
            Ok(done(format!("stopped the postmaster of {} for {:?}", name(of), fault.hold)))
        }
        ClusterFaultKind::PauseWalreceiver => {
            freeze(nemesis::stop_walreceiver(secondary)?, fault.hold).await?;
            Ok(done(format!("stopped the walreceiver of {} for {:?}", name(secondary), fault.hold)))
        }
        ClusterFaultKind::CutPrimaryNode => isolate(cluster, &primary.node, fault.hold).await,
        ClusterFaultKind::CutSecondaryNode => isolate(cluster, &secondary.node, fault.hold).await,
        ClusterFaultKind::CutPair => {
            let (a, b) = (primary.node, secondary.node.clone());
            cut(cluster, &[(a.clone(), b.clone()), (b, a)], fault.hold).await
        }
        ClusterFaultKind::CutOneWay => {
            let (a, b) = (primary.node, secondary.node.clone());
            let way = if fault.pick.is_multiple_of(2) { (a, b) } else { (b, a) };
            cut(cluster, &[way], fault.hold).await
        }
        ClusterFaultKind::Switchover => switch(cluster, view).await,
        ClusterFaultKind::Move => relocate(cluster, view, secondary).await,
        ClusterFaultKind::FailoverWithoutCoordinator => {
            let leader = leader(cluster).await?;
            nemesis::kill_postmaster(&primary)?;
            tokio::time::sleep(fault.delay).await;
            let lost = lose(cluster, &leader, fault.hold).await?;
            Ok(ended(format!("killed the postmaster of {}; {:?} later {lost}", name(&primary), fault.delay)))
        }
        ClusterFaultKind::SwitchoverWithoutCoordinator => {
            let leader = leader(cluster).await?;
            let admin = AdminClient::open(&cluster.others(&leader)).await?;
            admin.rows(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}")).await.context(FaultMissed)?;
            tokio::time::sleep(fault.delay).await;
            let lost = lose(cluster, &leader, fault.hold).await?;
            Ok(done(format!("ordered a switchover; {:?} later {lost}", fault.delay)))
        }
        ClusterFaultKind::TwoAtOnce => two_at_once(cluster, fault, view, &primary, &secondaries).await,
        ClusterFaultKind::LoseVoterDisk => lose_voter_disk(cluster, fault).await,
        ClusterFaultKind::FillDisk => fill_disk(cluster, fault).await,
        ClusterFaultKind::ChangeSettings => {
            all_nodes::change_settings(cluster, view, fault.pick).await.map(ended)
        }
        ClusterFaultKind::RollingRestart => all_nodes::rolling_restart(cluster, fault.pick).await.map(ended),
        ClusterFaultKind::PowerCut => all_nodes::power_cut(cluster, fault.pick, fault.hold).await.map(ended),
        ClusterFaultKind::FlipBit => {
            damage_file(cluster, fault, view, FileDamage::FlipBit(fault.hold.as_millis() as u64)).await
        }
        ClusterFaultKind::ShortenFile => damage_file(cluster, fault, view, FileDamage::Shorten).await,
        ClusterFaultKind::DeleteFile => damage_file(cluster, fault, view, FileDamage::Delete).await,
    }
}

async fn damage_file(
    cluster: &Cluster,
    fault: &ClusterFault,
    view: &DatabaseView,
    kind: FileDamage,
) -> anyhow::Result<InjectedFault> {
    let victim = &view.replicas[fault.pick % view.replicas.len()];
    let table = VictimTable::create(cluster, view).await.context(FaultMissed)?;
    table.damage(victim, kind).context(FaultMissed)?;
    let found = damage::check(cluster).await?;
    ensure!(
        found == [victim.replica.clone()],
        "{} was damaged, and the check found {found:?}",
        victim.replica
    );
    table.until_repaired(cluster, victim).await?;
    Ok(ended(format!("{kind:?} in a file of {}", name(victim))))
}

/// Two simultaneous faults that leave a quorum. They may hit processes on several nodes, but at most one
/// whole node, and never destroy two replicas.
async fn two_at_once(
    cluster: &mut Cluster,
    fault: &ClusterFault,
    view: &DatabaseView,
    primary: &ReplicaRow,
    secondaries: &[ReplicaRow],
) -> anyhow::Result<InjectedFault> {
    let one = &secondaries[fault.pick % secondaries.len()];
    let other = &secondaries[(fault.pick + 1) % secondaries.len()];
    match fault.pick % 4 {
        0 => {
            let spare = spare(cluster, view)?;
            let harm = nemesis::pause_node(cluster, &spare, Pause::Daemon)?;
            tokio::time::sleep(fault.delay).await;
            nemesis::kill_postmaster(primary)?;
            freeze(harm, fault.hold).await?;
            Ok(ended(format!("paused {spare} and killed the postmaster of {}", name(primary))))
        }
        1 => {
            let harm = nemesis::stop_walreceiver(one)?;
            nemesis::kill_postmaster(other)?;
            freeze(harm, fault.hold).await?;
            Ok(done(format!("stopped the walreceiver of {} and killed {}", name(one), name(other))))
        }
        2 => {
            nemesis::kill_postmaster(primary)?;
            nemesis::kill_postmaster(one)?;
            Ok(ended(format!("killed the postmasters of {} and {}", name(primary), name(one))))
        }
        _ => {
            let harm = nemesis::stop_postmaster(primary)?;
            nemesis::kill_postmaster(one)?;
            freeze(harm, fault.hold).await?;
            Ok(done(format!("stopped the postmaster of {} and killed {}", name(primary), name(one))))
        }
    }
}

fn name(replica: &ReplicaRow) -> String {
    format!("{} ({}) on {}", replica.replica, replica.role, replica.node)
}

/// The map's leader, which runs the coordinator.
async fn leader(cluster: &Cluster) -> anyhow::Result<String> {
    wait::until("a leader of the map", RECOVERY_LIMIT, async || {
        let nodes = cluster.admin().await?.nodes().await?;
        let leader = nodes.iter().find(|n| n.raft == "leader").map(|n| n.node.clone());
        Ok(leader.ok_or(nodes))
    })
    .await
}

/// A node without a replica of the database.
fn spare(cluster: &Cluster, view: &DatabaseView) -> anyhow::Result<String> {
    let free = cluster.nodes().iter().find(|n| view.replicas.iter().all(|r| r.node != n.name));
    Ok(free.context("every node has a copy")?.name.clone())
}

async fn lose(cluster: &mut Cluster, node: &str, hold: Duration) -> anyhow::Result<InjectedFault> {
    let harm = nemesis::kill_node(cluster, node)?;
    tokio::time::sleep(hold).await;
    let left = cluster.processes_of(node)?;
    ensure!(left.is_empty(), "{node} did not stay away: {left:?}");
    cluster.start_node(node).await?;
    Ok(done(format!("killed {node} ({} processes) for {hold:?}", harm.victims.len())))
}

/// Replaces a disk as an operator would: an empty one, with the same configuration.
async fn lose_voter_disk(cluster: &mut Cluster, fault: &ClusterFault) -> anyhow::Result<InjectedFault> {
    let nodes = voters(cluster).await?;
    let node = nodes[fault.pick % nodes.len()].clone();
    let harm = nemesis::kill_node(cluster, &node)?;
    nemesis::empty(&cluster.node(&node)?.data_dir)?;
    tokio::time::sleep(fault.hold).await;
    cluster.start_node(&node).await?;
    voters(cluster).await?;
    Ok(done(format!("killed {node} ({} processes) and emptied its disk", harm.victims.len())))
}

/// Waits for three voters of the map and returns them.
async fn voters(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    wait::until("three voters of the map", RECOVERY_LIMIT, async || {
        let rows = cluster.admin().await?.nodes().await?;
        let voters = rows.iter().filter(|n| matches!(n.raft.as_str(), "leader" | "follower"));
        let names: Vec<String> = voters.map(|n| n.node.clone()).collect();
        Ok(if names.len() >= 3 { Ok(names) } else { Err(rows) })
    })
    .await
}

async fn fill_disk(cluster: &Cluster, fault: &ClusterFault) -> anyhow::Result<InjectedFault> {
    ensure!(cluster.has_disks(), "the cluster was started without disks");
    let node = &cluster.nodes()[fault.pick % cluster.nodes().len()];
    let full = DiskFiller::fill(&node.data_dir).context(FaultMissed)?;
    tokio::time::sleep(fault.hold).await;
    drop(full);
    Ok(done(format!("filled the disk of {} for {:?}", node.name, fault.hold)))
}

async fn pause(cluster: &Cluster, node: &str, fault: &ClusterFault) -> anyhow::Result<InjectedFault> {
    let pause = if fault.pick.is_multiple_of(2) { Pause::Daemon } else { Pause::Whole };
    let harm = nemesis::pause_node(cluster, node, pause)?;
    tokio::time::sleep(fault.hold).await;
    ensure!(
        harm.broken().is_empty(),
        anyhow!("the pause did not hold: {:?}", harm.broken()).context(FaultMissed)
    );
    harm.undo()?;
    Ok(done(format!("paused {node} ({pause:?}) for {:?}", fault.hold)))
}

/// Holds a pause and then ends it. The cluster may kill a stopped process meanwhile, but it must not run.
async fn freeze(harm: nemesis::ProcessFault, hold: Duration) -> anyhow::Result<()> {
    tokio::time::sleep(hold).await;
    let running = crate::process::resumed(&harm.victims);
    ensure!(running.is_empty(), "the pause did not hold: {running:?}");
    harm.undo()
}

fn links(cluster: &Cluster) -> anyhow::Result<&Links> {
    cluster.links().context("the cluster was started without links")
}

async fn isolate(cluster: &Cluster, node: &str, hold: Duration) -> anyhow::Result<InjectedFault> {
    let ways = links(cluster)?.of(node);
    cut(cluster, &ways, hold).await?;
    Ok(done(format!("cut {node} off for {hold:?}")))
}

async fn cut(cluster: &Cluster, ways: &[DirectedLink], hold: Duration) -> anyhow::Result<InjectedFault> {
    let links = links(cluster)?;
    let cut = Cut::begin(links, ways)?;
    tokio::time::sleep(hold).await;
    cut.end(links).context(FaultMissed)?;
    let names: Vec<String> = ways.iter().map(|(from, to)| format!("{from}->{to}")).collect();
    Ok(done(format!("cut {} for {hold:?}", names.join(", "))))
}

/// The second number of an epoch, which grows with each election.
fn term(epoch: &str) -> anyhow::Result<u64> {
    Ok(epoch.split('.').nth(1).context("an epoch of three numbers")?.parse()?)
}

async fn switch(cluster: &Cluster, before: &DatabaseView) -> anyhow::Result<InjectedFault> {
    let primary = before.primary()?;
    // A secondary that has just returned is refused as a target.
    wait::until("a switchover", RECOVERY_LIMIT, async || {
        let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
        let result = cluster.admin().await?.run_operation(&order, RECOVERY_LIMIT).await;
        match result {
            Err(error) if format!("{error:#}").contains("does not follow") => Ok(Err(format!("{error:#}"))),
            result => Ok(Ok(result)),
        }
    })
    .await?
    .context(FaultMissed)?;
    // On a busy machine a further failover may already be moving the primary back.
    let view = wait::until("a primary", RECOVERY_LIMIT, async || {
        let view = cluster.admin().await?.database(DEMO_DATABASE).await?;
        Ok(if view.primary().is_ok() { Ok(view) } else { Err(view) })
    })
    .await?;
    let (now, terms) = (view.primary()?, term(&view.row.epoch)? - term(&before.row.epoch)?);
    ensure!(now.replica != primary.replica || terms > 1, "the primary stayed on {}", primary.node);
    Ok(ended(format!("switched over from {} to {}", name(primary), now.node)))
}

async fn relocate(
    cluster: &Cluster,
    view: &DatabaseView,
    from: &ReplicaRow,
) -> anyhow::Result<InjectedFault> {
    let to = spare(cluster, view)?;
    let order = format!("MOVE REPLICA {DEMO_DATABASE} FROM {} TO {to}", from.node);
    let admin = cluster.admin().await?;
    admin.wait_verdicts_ok(RECOVERY_LIMIT).await?;
    admin.run_operation(&order, RECOVERY_LIMIT).await.context(FaultMissed)?;
    let now = admin.database(DEMO_DATABASE).await?;
    ensure!(
        now.replicas.iter().any(|r| r.node == to) && now.replicas.iter().all(|r| r.replica != from.replica),
        "{order} left {now:?}"
    );
    Ok(done(format!("moved {} to {to}", name(from))))
}
