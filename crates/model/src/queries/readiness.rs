//! Whether the verdicts let a node take new clients.

use crate::{NodeFault, NodeId, NodeVerdicts, PartitionMap};

impl NodeVerdicts {
    pub fn is_ready(&self, node: NodeId, map: &PartitionMap) -> bool {
        self.fault(node).is_none() && self.unreachable_primary(node, map).is_none()
    }

    /// Finds a node with a primary that others reach and `node` does not. A faulty node's primaries do not count,
    /// because every node would turn its clients away for them.
    pub fn unreachable_primary(&self, node: NodeId, map: &PartitionMap) -> Option<NodeId> {
        let mut unreached = self.broken_links.iter().filter(|link| link.from == node).map(|link| link.to);
        unreached.find(|&peer| {
            matches!(self.fault(peer), Some(NodeFault::Cut { .. }))
                && map.databases.on_node(peer).any(|database| database.primary_node() == Some(peer))
        })
    }
}
