//! Whom a node of a large ring watches: its neighbours in id order, and in two shuffled orders.
//!
//! Nodes of one rack often have consecutive ids. The shuffled orders give each of them watchers outside the
//! rack, so that all are missed at once. They also connect any two of a thousand nodes in a few hops, which
//! [`crate::relay`] uses.

use quorate_model::NodeId;
use std::collections::BTreeSet;

/// Rings of more nodes than this are large.
pub const SMALL_RING: usize = 12;
/// The id order and the shuffled ones.
const ORDERS: u64 = 3;
/// The most nodes watched in one direction, so that a node that is cut off does not end up watching all.
const REACH: usize = 4;

/// The nearest nodes in each direction of each order.
#[derive(Debug)]
pub struct Lanes(Vec<Vec<NodeId>>);

impl Lanes {
    pub fn new(me: NodeId, nodes: &BTreeSet<NodeId>) -> Lanes {
        let mut lanes = Vec::new();
        for order in 0..ORDERS {
            let mut others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != me).collect();
            others.sort_by_cached_key(|node| place(order, *node).wrapping_sub(place(order, me)));
            lanes.push(others.iter().copied().take(REACH).collect());
            lanes.push(others.iter().copied().rev().take(REACH).collect());
        }
        Lanes(lanes)
    }

    /// In each lane, the first node that nobody accuses and those before it.
    pub fn targets(&self, is_accused: impl Fn(NodeId) -> bool) -> BTreeSet<NodeId> {
        let watched = |lane: &[NodeId]| lane.iter().take_while(|node| is_accused(**node)).count() + 1;
        self.0.iter().flat_map(|lane| lane.iter().take(watched(lane))).copied().collect()
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.0.iter().any(|lane| lane.contains(&node))
    }
}

/// A node's place in an order, by SplitMix64. Part of the protocol: all nodes must compute the same.
fn place(order: u64, node: NodeId) -> u64 {
    if order == 0 {
        return node.0;
    }
    let mut bits = node.0.wrapping_add(order.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watching_is_mutual_and_bounded() {
        let nodes: BTreeSet<NodeId> = (1..=40).map(NodeId).collect();
        let targets = |me, is_accused| Lanes::new(me, &nodes).targets(|_| is_accused);
        for &me in &nodes {
            assert!(targets(me, false).iter().all(|other| targets(*other, false).contains(&me)));
            assert!((2..=6).contains(&targets(me, false).len()));
            assert!((8..=24).contains(&targets(me, true).len()));
        }
    }

    #[test]
    fn the_orders_never_change() {
        assert_eq!(place(1, NodeId(0)), 0xe220_a839_7b1d_cdaf);
    }
}
