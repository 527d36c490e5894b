//! Which nodes answer. The log, `/healthz`, the admin port and systemd all say it in these words.

use quorate_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};

// Their names in release 0.8.
pub use Reachability as Attendance;

/// Nodes that are named before the rest is only counted.
const MAX_NAMED: usize = 12;

#[derive(Clone, Debug, Default)]
pub struct Reachability {
    /// Every known node, this one included, with its name.
    pub nodes: BTreeMap<NodeId, String>,
    pub answering: BTreeSet<NodeId>,
    /// The voters of the partition map; empty if this node has never seen them.
    pub voters: BTreeSet<NodeId>,
}

impl Reachability {
    /// Who answers and who is missing, if too few voters answer for the map to work.
    pub fn shortfall(&self) -> Option<String> {
        if self.voters.is_empty() && self.nodes.len() <= 1 {
            return Some(
                "waiting for a majority: no other node is known yet, and no seed answers".to_owned(),
            );
        }
        let all: BTreeSet<NodeId> = self.nodes.keys().copied().collect();
        let voters = if self.voters.is_empty() { &all } else { &self.voters };
        if 2 * (voters & &self.answering).len() > voters.len() {
            return None;
        }
        let missing = &all - &self.answering;
        let which =
            if *voters == all { String::new() } else { format!(" (the voters are {})", self.names(voters)) };
        Some(format!(
            "waiting for a majority: {} of {} nodes answer; missing {}{which}",
            all.len() - missing.len(),
            all.len(),
            self.names(&missing)
        ))
    }

    pub fn names(&self, nodes: &BTreeSet<NodeId>) -> String {
        let name = |node: &NodeId| self.nodes.get(node).cloned().unwrap_or_else(|| node.to_string());
        let named = nodes.iter().take(MAX_NAMED).map(name).collect::<Vec<_>>().join(", ");
        match nodes.len().saturating_sub(MAX_NAMED) {
            0 => named,
            more => format!("{named} and {more} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shortfall(nodes: u64, answering: &[u64], voters: u64) -> Option<String> {
        let reachability = Reachability {
            nodes: (1..=nodes).map(|id| (NodeId(id), format!("db{id}"))).collect(),
            answering: answering.iter().copied().map(NodeId).collect(),
            voters: (1..=voters).map(NodeId).collect(),
        };
        reachability.shortfall().map(|text| text.replace("waiting for a majority: ", ""))
    }

    #[test]
    fn only_voters_make_a_majority() {
        assert_eq!(shortfall(5, &[1, 2], 5).unwrap(), "2 of 5 nodes answer; missing db3, db4, db5");
        assert_eq!(
            shortfall(4, &[1, 4], 3).unwrap(),
            "2 of 4 nodes answer; missing db2, db3 (the voters are db1, db2, db3)"
        );
        assert_eq!(shortfall(4, &[1, 2], 3), None);
        assert_eq!(shortfall(1, &[1], 1), None);
        assert!(shortfall(1, &[1], 0).unwrap().contains("no seed"));
    }
}
