//! Drops or slows the packets between a machine and its peers.

use crate::namespaces::{MachineNetwork, NetworkNamespace};
use anyhow::ensure;
use std::collections::BTreeSet;
use std::slice::from_ref;
use std::time::SystemTime;

const TABLE: &str = "inet partial";
/// A flapping link is down for this many seconds, and then up for as many.
const FLAP_S: u64 = 3;
/// This many flaps take ten minutes.
const FLAPS: u64 = 100;

/// The namespaces that drop packets. Only receivers do, because a sender's kernel would report the loss.
pub struct FirewallRules(Vec<NetworkNamespace>);

impl FirewallRules {
    /// Drops the packets to and from the victim that match one of these nftables expressions.
    pub fn add(
        victim: &MachineNetwork,
        peers: &[MachineNetwork],
        inbound: &[&str],
        outbound: &[&str],
    ) -> anyhow::Result<FirewallRules> {
        let mut filter = FirewallRules(Vec::new());
        filter.add_rules(victim, peers, inbound)?;
        for peer in peers {
            filter.add_rules(peer, from_ref(victim), outbound)?;
        }
        Ok(filter)
    }

    /// Drops the packets within one namespace that match one of these expressions.
    pub fn add_on_loopback(
        namespace: &NetworkNamespace,
        expressions: &[String],
    ) -> anyhow::Result<FirewallRules> {
        let loopback = MachineNetwork { namespace: namespace.clone(), address: "127.0.0.1".to_owned() };
        let mut filter = FirewallRules(Vec::new());
        filter.add_rules(
            &loopback,
            from_ref(&loopback),
            &Vec::from_iter(expressions.iter().map(String::as_str)),
        )?;
        Ok(filter)
    }

    fn add_rules(
        &mut self,
        receiver: &MachineNetwork,
        senders: &[MachineNetwork],
        expressions: &[&str],
    ) -> anyhow::Result<()> {
        let sources = Vec::from_iter(senders.iter().map(|sender| sender.address.as_str())).join(",");
        let mut commands =
            format!("add table {TABLE}; add chain {TABLE} faults {{ type filter hook input priority 0; }}");
        for expression in expressions {
            commands +=
                &format!("; add rule {TABLE} faults ip saddr {{ {sources} }} {expression} counter drop");
        }
        receiver.namespace.run("nft", &commands)?;
        self.0.push(receiver.namespace.clone());
        Ok(())
    }

    pub fn dropped(&self) -> anyhow::Result<u64> {
        let mut dropped = 0;
        for namespace in &self.0 {
            let rules = namespace.run("nft", &format!("list table {TABLE}"))?;
            dropped += sum_after(&rules, "counter packets ");
        }
        Ok(dropped)
    }

    pub fn remove(self) -> anyhow::Result<()> {
        self.0
            .iter()
            .try_for_each(|namespace| namespace.run("nft", &format!("delete table {TABLE}")).map(drop))
    }
}

/// Returns an expression for the packets of the connections that the machine has now.
pub fn open_connections(machine: &MachineNetwork) -> anyhow::Result<String> {
    let listing = machine.namespace.run("ss", "-Htn state established")?;
    let mut pairs = BTreeSet::<String>::new();
    for line in listing.lines() {
        let ports = Vec::from_iter(line.split_whitespace().filter_map(|end| Some(end.rsplit_once(':')?.1)));
        if let [local, remote] = ports[..] {
            pairs.extend([format!("{local} . {remote}"), format!("{remote} . {local}")]);
        }
    }
    ensure!(!pairs.is_empty(), "{} has no connection", machine.address);
    Ok(format!("tcp sport . tcp dport {{ {} }}", Vec::from_iter(pairs).join(", ")))
}

/// Returns an expression for each period in which a flapping link is down.
pub fn flaps() -> anyhow::Result<Vec<String>> {
    let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let starts = (0..FLAPS).map(|flap| now + 1 + 2 * FLAP_S * flap);
    Ok(starts.map(|start| format!("meta time >= {start} meta time < {}", start + FLAP_S)).collect())
}

/// Limits what a machine sends to its peers to 1 Mbit/s.
pub struct BandwidthLimit(NetworkNamespace);

impl BandwidthLimit {
    pub fn add(victim: &MachineNetwork, peers: &[MachineNetwork]) -> anyhow::Result<BandwidthLimit> {
        let namespace = victim.namespace.clone();
        namespace.run("tc", "qdisc add dev eth0 root handle 1: htb")?;
        namespace.run("tc", "class add dev eth0 parent 1: classid 1:1 htb rate 1mbit")?;
        for peer in peers {
            let selector = format!("protocol ip u32 match ip dst {}", peer.address);
            namespace.run("tc", &format!("filter add dev eth0 parent 1: {selector} flowid 1:1"))?;
        }
        Ok(BandwidthLimit(namespace))
    }

    pub fn delayed(&self) -> anyhow::Result<u64> {
        Ok(sum_after(&self.0.run("tc", "-s class show dev eth0")?, "overlimits "))
    }

    pub fn remove(self) -> anyhow::Result<()> {
        self.0.run("tc", "qdisc delete dev eth0 root").map(drop)
    }
}

fn sum_after(text: &str, label: &str) -> u64 {
    text.split(label).skip(1).filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum()
}
