//! Which nodes and links are faulty. Verdicts affect only liveness: no safety rule depends on them.

use crate::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Why one node's probes of another fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LinkFault {
    NoAnswer,
    /// Small calls succeed, and those with full-sized packets fail.
    LargePackets,
    /// Calls succeed, but far more slowly than between other nodes.
    Slow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BrokenLink {
    pub from: NodeId,
    pub to: NodeId,
    pub fault: LinkFault,
}

/// Why a node must not lead the map, vote for commits or hold primaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NodeFault {
    /// The other nodes' calls to this node fail.
    Inbound(LinkFault),
    /// The node's calls to the other nodes fail.
    Outbound(LinkFault),
    /// Only the node's link with `peer` is broken, and this end stands back. Neither machine is to blame.
    Cut { peer: NodeId },
    /// The node's flushes hang, or take far longer than those of the other nodes.
    Disk,
    /// The node's copy of the map does not advance, while those of the other nodes do.
    StaleMap,
    /// The node works now, but has failed repeatedly.
    Flapping,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeVerdicts {
    pub faults: BTreeMap<NodeId, NodeFault>,
    pub broken_links: Vec<BrokenLink>,
    /// Most nodes are slow, so slowness is no reason to move anything.
    pub is_overloaded: bool,
}

impl NodeVerdicts {
    pub const fn new() -> NodeVerdicts {
        NodeVerdicts { faults: BTreeMap::new(), broken_links: Vec::new(), is_overloaded: false }
    }

    pub fn fault(&self, node: NodeId) -> Option<NodeFault> {
        self.faults.get(&node).copied()
    }
}
