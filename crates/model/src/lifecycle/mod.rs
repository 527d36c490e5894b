//! A database's life-cycle state. It is derived from the record, its facts and its server's ownership, and never stored.
//!
//! Code that needs only a yes or no asks one of the questions in `questions.rs`, which cost less.

mod questions;

use crate::regions::ownership::RegionRole;
use crate::sleep::WOKEN_AT;
use crate::{Database, DatabaseId, PartitionMap, Phase};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifecycle {
    pub existence: Existence,
    pub home: Home,
    pub activity: ActivityState,
}

/// Where a database is between its creation and the deletion of its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existence {
    /// The database is being created or restored, and has never been open.
    Creating,
    /// An online import or a major upgrade fills the database.
    Importing,
    Live,
    /// A cutover is about to replace the database, and holds its clients back.
    Frozen,
    /// The replicas are being stopped. The name is still taken.
    Dropping,
    /// The data is kept for `UNDROP DATABASE`. The name is free.
    Dropped,
}

/// Which region serves a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Home {
    /// Only this region has the database, and no other owns its server.
    Alone,
    /// This region serves the database, and another has copies.
    Owned,
    /// A planned switch is moving the database to the other region.
    Switching,
    /// This region was down, and serves nothing until the other confirms that it has not taken over.
    Closed,
    /// The other region serves the database, and this one has copies.
    Following,
    /// Only this region has the database, but the other owns its server. A drill is an example.
    Local,
}

/// Whether a database's instances are meant to run. An awake database may be in a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActivityState {
    Awake,
    FallingAsleep,
    Asleep,
    /// The instances are starting, or electing their first primary after the sleep.
    Waking,
    /// The database is dropped, or being dropped.
    Stopped,
}

impl PartitionMap {
    /// `None` if the database is neither in use nor kept after a drop.
    pub fn lifecycle(&self, id: DatabaseId) -> Option<Lifecycle> {
        if let Some(database) = self.databases.get(&id) {
            return Some(Lifecycle {
                existence: self.existence(database),
                home: self.home(database),
                activity: self.activity(database),
            });
        }
        let kept = self.tenants.dropped.get(&id)?;
        let home = self.home_without_copies(&kept.record);
        Some(Lifecycle { existence: Existence::Dropped, home, activity: ActivityState::Stopped })
    }

    fn existence(&self, database: &Database) -> Existence {
        if database.is_dropping() {
            Existence::Dropping
        } else if !database.is_established() {
            Existence::Creating
        } else if self.is_importing(database.id) {
            Existence::Importing
        } else if self.is_frozen(database.id) {
            Existence::Frozen
        } else {
            Existence::Live
        }
    }

    fn home(&self, database: &Database) -> Home {
        if database.is_following() {
            return Home::Following;
        }
        match self.geo_of(database).map(|geo| &geo.ownership.role) {
            None => self.home_without_copies(database),
            Some(RegionRole::Owner) => Home::Owned,
            Some(RegionRole::Draining | RegionRole::Closed(Some(_))) => Home::Switching,
            Some(RegionRole::Closed(None)) => Home::Closed,
            Some(RegionRole::Superseded | RegionRole::Follower) => Home::Following,
        }
    }

    fn home_without_copies(&self, database: &Database) -> Home {
        if self.follows_region(database.server) { Home::Local } else { Home::Alone }
    }

    fn activity(&self, database: &Database) -> ActivityState {
        use Phase::*;
        match database.phase {
            Dropping => ActivityState::Stopped,
            Asleep => ActivityState::Asleep,
            Waking => ActivityState::Waking,
            Switching { .. } if database.is_falling_asleep() => ActivityState::FallingAsleep,
            Electing { .. } | Promoting { .. } if self.database_value(database.id, &WOKEN_AT).is_some() => {
                ActivityState::Waking
            }
            Creating | Stable | Joint | Following | HandingOver { .. } => ActivityState::Awake,
            Electing { .. } | Promoting { .. } | Switching { .. } | QuorumLost { .. } => ActivityState::Awake,
        }
    }
}
