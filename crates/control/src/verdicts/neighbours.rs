//! Chooses the nodes that probe each other all the time.

use quorate_model::NodeId;
use std::collections::BTreeSet;

const ON_EACH_SIDE: usize = 3;

/// Returns the nearest nodes among the sorted `members`. Neighbours also probe each other, which shows that they work.
pub(super) fn neighbours(node: NodeId, members: &[NodeId]) -> BTreeSet<NodeId> {
    let Ok(position) = members.binary_search(&node) else { return BTreeSet::new() };
    let count = members.len();
    let distances = 1..=ON_EACH_SIDE.min(count - 1);
    let positions = distances.flat_map(|distance| [position + distance, position + count - distance]);
    positions.map(|position| members[position % count]).collect()
}
