//! What is in the way of a planned switch of regions, and what a forced failover gives up.

use super::imports::IMPORT_LIKE;
use crate::map::MAX_NAME;
use crate::release::ReplayedFeature;
use crate::tenants::SERVER_DATABASE;
use crate::{Database, DatabaseId, PartitionMap, ServerId};
use std::collections::BTreeSet;

/// A new name that a forced failover gives to a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverRename {
    pub database: DatabaseId,
    pub name: String,
    /// Only this region has the database, and it gives its name up. Otherwise it is a copy, and gets its owner's name.
    pub is_local: bool,
}

impl Database {
    /// The name of a copy's database at the owner. While that is taken here, the copy has `$` and its id behind it.
    pub fn name_at_owner(&self) -> &str {
        self.name.split_once('$').filter(|_| self.is_following()).map_or(&self.name, |(name, _)| name)
    }
}

impl PartitionMap {
    /// Why the server must not switch regions now, as far as this region's map tells.
    pub fn obstacle_to_switch(&self, server: ServerId) -> Option<String> {
        if !self.supports_replayed(ReplayedFeature::Invariants) {
            return None;
        }
        if let Some(violation) = self.violations_of(server).first() {
            return Some(format!("{violation}; see SHOW STATUS"));
        }
        // The other region does not know which database an upgrade is to replace.
        self.databases_of(server).filter(|copy| self.is_importing(copy.id)).find_map(|copy| {
            let original = self.databases.get(&self.database_value(copy.id, &IMPORT_LIKE)?);
            let moves = self.geo_of(copy).is_some() || original.is_some_and(|of| self.geo_of(of).is_some());
            let name = self.full_name(original.unwrap_or(copy));
            moves.then(|| format!("an upgrade of {name} is under way; finish or abort it first"))
        })
    }

    /// The names of the owner's databases that have no copy in this following region.
    pub fn names_without_copy(&self, server: ServerId) -> BTreeSet<String> {
        let Some(geo) = self.geo(server).filter(|geo| geo.follows()) else { return BTreeSet::new() };
        let copied = BTreeSet::from_iter(self.geo_databases(server).map(Database::name_at_owner));
        let known = geo.awaited.iter().chain(geo.elsewhere.keys());
        known.filter(|name| !copied.contains(name.as_str())).cloned().collect()
    }

    /// What a forced failover renames, so that clients reach the owner's data under the owner's names.
    pub fn failover_renames(&self, server: ServerId) -> Vec<FailoverRename> {
        if !self.follows_region(server) || !self.supports_replayed(ReplayedFeature::Invariants) {
            return Vec::new();
        }
        let is_in_the_way = |database: &&Database| {
            !database.is_following()
                && database.name != SERVER_DATABASE
                && self.region_with_name(server, &database.name).is_some()
        };
        let local = self.databases_of(server).filter(is_in_the_way);
        let local = local.map(|local| FailoverRename {
            database: local.id,
            name: self.free_name(local),
            is_local: true,
        });
        let copies = self.geo_databases(server).filter(|copy| copy.name != copy.name_at_owner());
        let copies = copies.map(|copy| FailoverRename {
            database: copy.id,
            name: copy.name_at_owner().to_owned(),
            is_local: false,
        });
        local.chain(copies).collect()
    }

    /// The database's name with a suffix that makes it unique in its server.
    fn free_name(&self, database: &Database) -> String {
        let with_number = |number: u64| {
            let suffix = format!("_local{number}");
            String::from_iter(database.name.chars().take(MAX_NAME - suffix.len())) + &suffix
        };
        let is_free = |name: &String| self.databases.called(name, Some(database.server)).is_empty();
        (database.id.0..).map(with_number).find(is_free).unwrap_or_default()
    }

    /// The latest dropped copy of the other region's database of that name.
    pub fn dropped_copy(&self, server: ServerId, name: &str) -> Option<DatabaseId> {
        let mut records = self.tenants.dropped_by_age().into_iter().map(|kept| &kept.record);
        records.find(|of| of.server == server && of.is_following() && of.name == name).map(|of| of.id)
    }
}
