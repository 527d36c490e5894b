//! What the releases of the nodes allow.

use crate::map::{MAX_DATABASES, MAX_DATABASES_BEFORE_0_6};
use crate::release::ReplayedFeature;
#[cfg(not(test))]
use crate::{Feature, SqlError};
use crate::{PartitionMap, Release};

impl PartitionMap {
    /// The limit that the map has reached, if it takes no further database.
    pub(crate) fn reached_limit(&self) -> Option<usize> {
        let held = self.databases.len();
        if held >= MAX_DATABASES {
            return Some(MAX_DATABASES);
        }
        // A node of release 0.5 would refuse what the others accept.
        (held >= MAX_DATABASES_BEFORE_0_6 && !self.supports_replayed(ReplayedFeature::ManyDatabases))
            .then_some(MAX_DATABASES_BEFORE_0_6)
    }

    /// Like `supports`, for code that `apply` may call.
    pub(crate) fn supports_replayed(&self, feature: ReplayedFeature) -> bool {
        // A node that has joined reads the log when it starts. Releases before 0.6 did not count it, and must agree.
        let counts_joining = feature != ReplayedFeature::RecoveryWhilePromoting;
        self.all_nodes_run(feature.release(), counts_joining)
    }

    pub(crate) fn all_nodes_run(&self, release: Release, counts_joining: bool) -> bool {
        let joining = self.roster.joining.values().filter(|_| counts_joining);
        let mut records = self.nodes.values().chain(joining.map(|node| &node.record));
        self.held_release().is_none_or(|held| held >= release)
            && records.all(|record| Release::of(&record.version) >= release)
    }
}

// These checks take any feature, so they are for other crates only: `apply` can reach every function of this one.
// This crate's test build leaves them out, so that any call from within the crate is a compile error there.
#[cfg(not(test))]
impl PartitionMap {
    /// Whether every node has the feature, and none may be rolled back to a release without it.
    pub fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::RecoveryWhilePromoting => {
                self.supports_replayed(ReplayedFeature::RecoveryWhilePromoting)
            }
            _ => self.all_nodes_run(feature.release(), true),
        }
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
