//! The release that each node runs.
//!
//! Two consecutive releases form one cluster during a rolling upgrade. A new message or command is used only
//! once all its readers run the new release. Each daemon records its version when it registers.

use crate::map::{MAX_DATABASES, MAX_DATABASES_BEFORE_0_6};
use crate::{NodeId, PartitionMap};

/// The part of a version that determines protocol support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    pub major: u32,
    pub minor: u32,
}

impl Release {
    /// Lease requests name a replica as well as its node.
    pub const V0_2: Release = Release { major: 0, minor: 2 };
    /// The map holds cluster settings, and facts of nodes and databases.
    pub const V0_3: Release = Release { major: 0, minor: 3 };
    /// Nodes join with tokens, announce their addresses and can be removed.
    pub const V0_4: Release = Release { major: 0, minor: 4 };
    /// The map holds objectives, and nodes tell each other whom they throttle.
    pub const V0_5: Release = Release { major: 0, minor: 5 };
    /// The map holds drains, plans and availability, and nodes restart on an order.
    pub const V0_6: Release = Release { major: 0, minor: 6 };
    /// The map holds operators, their orders, roles and dropped databases. Nodes list and end sessions, and tenants
    /// create databases.
    pub const V0_7: Release = Release { major: 0, minor: 7 };

    /// The map holds archives and restores.
    pub const V0_8: Release = Release { major: 0, minor: 8 };

    /// Parses a version such as `0.2.1`. An invalid version counts as the oldest.
    pub fn of(version: &str) -> Release {
        let mut parts = version.split('.').map(|part| part.parse().unwrap_or(0));
        Release { major: parts.next().unwrap_or(0), minor: parts.next().unwrap_or(0) }
    }
}

impl std::fmt::Display for Release {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl PartitionMap {
    /// The limit that the map has reached, if it takes no further database.
    pub(crate) fn reached_limit(&self) -> Option<usize> {
        let held = self.databases.len();
        if held >= MAX_DATABASES {
            return Some(MAX_DATABASES);
        }
        // A node of release 0.5 would refuse what the others accept.
        (held >= MAX_DATABASES_BEFORE_0_6 && !self.all_understand(Release::V0_6))
            .then_some(MAX_DATABASES_BEFORE_0_6)
    }

    /// Whether a node runs at least this release. False for a node that never registered.
    pub fn understands(&self, node: NodeId, release: Release) -> bool {
        self.nodes.get(&node).is_some_and(|record| Release::of(&record.version) >= release)
    }

    /// Whether all nodes run at least this release and none may go back, so that its new commands may be proposed.
    pub fn all_understand(&self, release: Release) -> bool {
        // A node that has joined reads the log when it starts. Earlier releases did not count it, and must agree.
        let joining =
            self.roster.joining.values().map(|node| &node.record).filter(|_| release >= Release::V0_6);
        self.held_release().is_none_or(|held| held >= release)
            && self.nodes.values().chain(joining).all(|record| Release::of(&record.version) >= release)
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
