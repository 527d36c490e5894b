//! Releases, and the features that depend on them.
//!
//! Two consecutive releases form one cluster during a rolling upgrade, and an older peer is refused. So only what the
//! current release adds needs a check: it is used once the map [supports](PartitionMap::supports) its [`Feature`].

use crate::map::{MAX_DATABASES, MAX_DATABASES_BEFORE_0_6};
use crate::{PartitionMap, SqlError};

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident: $major:literal, $minor:literal, replayed: $is_replayed:literal;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            pub fn release(self) -> Release {
                match self {
                    $(Feature::$name => Release { major: $major, minor: $minor },)*
                }
            }
        }

        $(const _: () = assert!(
            $is_replayed || $major == Release::CURRENT.major && $minor == Release::CURRENT.minor,
            concat!("every peer has ", stringify!($name), ": delete the feature and its checks"),
        );)*
    };
}

// A feature is replayed if `PartitionMap::apply` checks it. Those stay, because stored logs must give the same map.
features! {
    /// `FORCE RECOVER` of a database whose elected primary waits for its voters.
    RecoveryWhilePromoting: 0, 3, replayed: true;
    /// More than [`MAX_DATABASES_BEFORE_0_6`] databases.
    ManyDatabases: 0, 6, replayed: true;
    /// Snapshots of named sections.
    SnapshotSections: 0, 9, replayed: false;
}

/// The part of a version that determines protocol support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    pub major: u32,
    pub minor: u32,
}

impl Release {
    pub const CURRENT: Release = Release { major: 0, minor: 9 };
    /// The oldest release that may run beside the current one.
    pub const PREVIOUS: Release = Release { major: 0, minor: 8 };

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
        (held >= MAX_DATABASES_BEFORE_0_6 && !self.supports(Feature::ManyDatabases))
            .then_some(MAX_DATABASES_BEFORE_0_6)
    }

    /// Whether every node has the feature, and none may be rolled back to a release without it.
    pub fn supports(&self, feature: Feature) -> bool {
        let release = feature.release();
        // A node that has joined reads the log when it starts. Releases before 0.6 did not count it, and must agree.
        let joining = self.roster.joining.values().filter(|_| feature != Feature::RecoveryWhilePromoting);
        let mut records = self.nodes.values().chain(joining.map(|node| &node.record));
        self.held_release().is_none_or(|held| held >= release)
            && records.all(|record| Release::of(&record.version) >= release)
    }

    /// Refuses `what` until the map supports its feature.
    pub fn require(&self, feature: Option<Feature>, what: &str) -> Result<(), SqlError> {
        let Some(missing) = feature.filter(|feature| !self.supports(*feature)) else { return Ok(()) };
        Err(SqlError::wrong_state(format!(
            "{what} needs release {} or later on every node",
            missing.release()
        ))
        .hint("SHOW UPGRADE lists the versions, and a release that is held. Finish the upgrade first."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_number() {
        assert!(Release::of("0.10.0") > Release::of("0.2.9"));
        assert_eq!(Release::of("0.8.0-rc1"), Release { major: 0, minor: 8 });
        assert!(Release::of("unknown") < Release::of("0.1.0"));
    }

    #[test]
    fn the_current_release_is_that_of_the_package() {
        assert_eq!(Release::of(env!("CARGO_PKG_VERSION")), Release::CURRENT);
    }
}
