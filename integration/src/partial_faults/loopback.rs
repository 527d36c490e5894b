//! Injects partial faults into one of several nodes that share a network namespace.

use super::catalogue::PartialFault::{self, *};
use super::disk::{self, FrozenDisk};
use super::inject::{ActivePartialFault, Effect, LARGE, ONE_IN_FOUR};
use super::network::FirewallRules;
use crate::cluster::Node;
use crate::disks::DiskFiller;
use crate::namespaces::NetworkNamespace;
use crate::process::{self, OsProcess};
use anyhow::bail;

/// The faults that work in a shared namespace, where a node's packets can only be recognised by its peer port.
pub const LOOPBACK_FAULTS: [PartialFault; 8] = [
    LargePacketsIn,
    NoInboundTcp,
    NoUdp,
    PacketLoss,
    HungDisk,
    FullDisk,
    PostmasterStopped,
    ReplicationStopped,
];

/// Returns once the fault has had an effect. The victim needs a disk of its own.
pub async fn begin_on_loopback(
    fault: PartialFault,
    namespace: &NetworkNamespace,
    victim: &Node,
) -> anyhow::Result<ActivePartialFault<'static>> {
    let port = victim.peer;
    let drop_packets =
        |expressions: &[String]| FirewallRules::add_on_loopback(namespace, expressions).map(Effect::Filter);
    let effect = match fault {
        LargePacketsIn => drop_packets(&[format!("th dport {port} {LARGE}")])?,
        NoInboundTcp => drop_packets(&[format!("tcp dport {port}")])?,
        NoUdp => drop_packets(&[format!("udp dport {port}"), format!("udp sport {port}")])?,
        PacketLoss => drop_packets(&["dport", "sport"].map(|end| format!("th {end} {port} {ONE_IN_FOUR}")))?,
        HungDisk => Effect::Frozen(FrozenDisk::freeze(&victim.data_dir)?),
        FullDisk => {
            disk::ensure_loop_mount(&victim.data_dir)?;
            Effect::Full(DiskFiller::fill(&victim.data_dir)?)
        }
        PostmasterStopped => {
            let children = titled(victim, &["checkpointer"]);
            Effect::stop(children.iter().filter_map(|child| OsProcess::of(child.parent)).collect())?
        }
        ReplicationStopped => Effect::stop(titled(victim, &["walsender", "walreceiver"]))?,
        _ => bail!("{} needs a network namespace for each node", fault.name()),
    };
    ActivePartialFault::await_effect(effect).await
}

fn titled(node: &Node, words: &[&str]) -> Vec<OsProcess> {
    let mut found = process::under(&node.data_dir);
    found.retain(|process| super::postgres::has_title(process, words));
    found
}
