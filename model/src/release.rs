//! Which release a node runs, and so what it understands.
//!
//! Two neighbouring releases form one cluster while machines are upgraded one by one. What only the newer one
//! understands is said to a node, or proposed to the map, once those who will read it run that release: every daemon
//! tells its version when it registers.

use crate::{NodeId, PartitionMap};

/// The part of a version that tells what is understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    pub major: u32,
    pub minor: u32,
}

impl Release {
    /// Leases are asked of a replica, not only of its node.
    pub const V0_2: Release = Release { major: 0, minor: 2 };
    /// The map holds cluster settings, and facts of nodes and databases.
    pub const V0_3: Release = Release { major: 0, minor: 3 };

    /// Of a version such as `0.2.1`. What cannot be read counts as the oldest.
    pub fn of(version: &str) -> Release {
        let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0));
        Release { major: parts.next().unwrap_or(0), minor: parts.next().unwrap_or(0) }
    }
}

impl PartitionMap {
    /// Whether a node's daemon understands what came with this release. False for a node that never registered.
    pub fn understands(&self, node: NodeId, release: Release) -> bool {
        self.nodes.get(&node).is_some_and(|record| Release::of(&record.version) >= release)
    }

    /// Whether all of them do: only then may the map be given commands that came with this release.
    pub fn all_understand(&self, release: Release) -> bool {
        self.nodes.values().all(|record| Release::of(&record.version) >= release)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        assert!(Release::of("0.10.0") > Release::of("0.2.9"));
        assert!(Release::of("0.2.0-rc1") >= Release::V0_2);
        assert!(Release::of("0.1.0") < Release::V0_2);
        assert!(Release::of("unknown") < Release::V0_2);
    }
}
