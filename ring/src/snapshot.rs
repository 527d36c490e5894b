//! What the ring's thread publishes. It holds only the nodes that were heard or are suspected; a reader who
//! wants a row for every node builds them on its own thread.

use crate::event::RingMember;
use crate::neighbours::{RingNeighbours, neighbours};
use quorate_clock::{BootTime, millis_between, nanos};
use quorate_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A node suspected for this long is shown as down.
const DOWN_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    #[cfg(test)]
    pub at: BootTime,
    pub nodes: Arc<BTreeSet<NodeId>>,
    /// This node and the members known by gossip. In a large ring all nodes, once their watchers would have
    /// reported them.
    pub vouched: Arc<BTreeSet<NodeId>>,
    pub heard: BTreeMap<NodeId, BootTime>,
    /// With the reporter and start of the oldest suspicion.
    pub suspects: BTreeMap<NodeId, (NodeId, BootTime)>,
}

impl Snapshot {
    pub fn view(&self, now: BootTime) -> Vec<RingMember> {
        let row = |(at, &node): (usize, &NodeId)| {
            let RingNeighbours { predecessor, successor, .. } =
                neighbours(node, &self.nodes, |node| self.suspects.contains_key(&node));
            RingMember {
                position: at + 1,
                node,
                predecessor,
                successor,
                state: self.state(now, node),
                last_heartbeat_ms: self.heard.get(&node).map(|heard| millis_between(*heard, now)),
                reported_by: self.suspects.get(&node).map(|(reporter, _)| *reporter),
            }
        };
        self.nodes.iter().enumerate().map(row).collect()
    }

    fn state(&self, now: BootTime, node: NodeId) -> &'static str {
        let was_seen = self.vouched.contains(&node) || self.heard.contains_key(&node);
        match self.suspects.get(&node) {
            Some((_, since)) if was_seen && now.saturating_sub(*since) < nanos(DOWN_AFTER) => "suspect",
            None if was_seen => "alive",
            Some(_) | None => "down",
        }
    }
}
