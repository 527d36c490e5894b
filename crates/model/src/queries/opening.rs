//! The facts with which a database opens after a restore, from a template, in a drill, after an undrop or an upgrade, or in
//! its other region.

use super::parameters::ROLLED_BACK;
use crate::release::ReplayedFeature;
use crate::tenants::IS_NEW;
use crate::{DatabaseId, Facts, PartitionMap, TravelPath};

/// The value of [`IS_NEW`] after a change of region.
const TAKEN_OVER: &str = "region";

impl PartitionMap {
    /// Every path ends here. On top of its `own` facts, the database gets those of `source` that travel on this path, and
    /// its logins wait until its roles agree with the server's.
    pub fn opening_facts(&self, path: TravelPath, source: Option<&Facts>, mut own: Facts) -> Facts {
        own.extend(self.carried_by_all_nodes(path, source));
        if path != TravelPath::Region {
            own.extend([IS_NEW.entry(true)]);
        } else if self.supports_replayed(ReplayedFeature::Invariants) {
            own.insert(IS_NEW.0.to_owned(), TAKEN_OVER.to_owned());
        }
        own
    }

    /// Like [`TravelPath::carried`]. But while a node runs 0.9, upgrades and regions omit `rolled_back.*`, as 0.9 does.
    pub(crate) fn carried_by_all_nodes(&self, path: TravelPath, facts: Option<&Facts>) -> Facts {
        let mut carried = path.carried(facts);
        if matches!(path, TravelPath::Upgrade | TravelPath::Region)
            && !self.supports_replayed(ReplayedFeature::Invariants)
        {
            carried.retain(|name, _| !name.starts_with(ROLLED_BACK));
        }
        carried
    }

    /// Whether logins wait for the database to get its server's roles. One that cannot be written does not get them.
    pub fn holds_logins(&self, id: DatabaseId) -> bool {
        self.has_flag(id, &IS_NEW)
            && self.databases.get(&id).is_some_and(|of| !of.is_following() && !of.is_read_only())
    }

    /// Whether the database has come from the other region, and has yet to get its server's roles here.
    pub fn is_just_taken_over(&self, id: DatabaseId) -> bool {
        self.database_fact(id, IS_NEW.0) == Some(TAKEN_OVER)
    }
}
