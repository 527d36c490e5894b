//! PostgreSQL's parameters that operators have set. Those of [`super::capacity`] are settings.
//!
//! A parameter is stored like a setting, under `pg.NAME`, and inherited like one. A value with which a replica did not
//! start stays stored, and the database's fact `rolled_back.NAME` keeps it from being used.

use crate::facts::travel::{with_rule, with_server_rule};
use crate::objective::FACT_PREFIX;
use crate::release::ReplayedFeature;
use crate::settings::{EXTENSIONS, MEMORY};
use crate::tenants::extensions;
use crate::{CapacityGoal, ClusterSetting, Command, Database, Facts, PartitionMap, SettingOwner};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Values by name, as `postgresql.conf` has them.
pub type Parameters = BTreeMap<String, String>;
/// `None` is the default.
pub type ParameterChanges = BTreeMap<String, Option<String>>;

pub const PREFIX: &str = with_server_rule("pg.");
pub(crate) const ROLLED_BACK: &str = with_rule("rolled_back.");
/// Begins a stored value, because an empty fact is none.
const VALUE_MARK: char = '=';
const REASON_LIMIT_CHARS: usize = 300;

#[derive(Clone, Debug)]
pub struct ParameterValue<'m> {
    pub text: String,
    pub source: SettingOwner<'m>,
    /// It follows from the source's `memory`.
    pub is_derived: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollback {
    pub failed: Option<String>,
    pub kept: Option<String>,
    pub reason: String,
}

pub fn as_facts(changes: &ParameterChanges) -> Facts {
    let stored =
        |value: &Option<String>| value.as_ref().map(|text| format!("{VALUE_MARK}{text}")).unwrap_or_default();
    changes.iter().map(|(name, value)| (format!("{PREFIX}{name}"), stored(value))).collect()
}

/// Tells whether a node has seen these values. FNV-1a, which is the same in every release; zero for none.
pub fn digest(parameters: &Parameters) -> u64 {
    let bytes =
        parameters.iter().flat_map(|(name, value)| [name, value]).flat_map(|text| text.bytes().chain([0]));
    bytes.fold(0, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// The usual shares of a machine that has this much for PostgreSQL alone.
fn for_memory(bytes: u64) -> [(&'static str, String); 5] {
    let megabytes = bytes >> 20;
    [
        ("shared_buffers", megabytes / 4),
        ("effective_cache_size", megabytes / 4 * 3),
        ("maintenance_work_mem", (megabytes / 16).clamp(16, 2_047)),
        ("work_mem", (megabytes / 1_024).clamp(4, 256)),
        ("max_wal_size", (megabytes / 2).clamp(1_024, 32_768)),
    ]
    .map(|(name, megabytes)| (name, format!("{megabytes}MB")))
}

/// The facts whose names begin with `prefix`, without it.
fn below(facts: Option<&Facts>, prefix: String) -> impl Iterator<Item = (&str, &str)> {
    let from = facts.map(|facts| facts.range(prefix.clone()..)).into_iter().flatten();
    from.map_while(move |(name, value)| Some((name.strip_prefix(&prefix)?, value.as_str())))
}

impl PartitionMap {
    /// Those that were set on `owner` itself.
    pub fn own_parameters(&self, owner: SettingOwner<'_>) -> Parameters {
        let (facts, prefix) = match owner {
            SettingOwner::Cluster => (Some(&self.cluster_settings), ""),
            SettingOwner::Tier(name) => (self.objectives.tiers.get(name), ""),
            SettingOwner::Server(server) => (self.objectives.servers.get(&server.id), ""),
            SettingOwner::Database(database) => (self.database_facts.get(&database.id), FACT_PREFIX),
        };
        let read =
            |(name, value): (&str, &str)| Some((name.to_owned(), value.strip_prefix(VALUE_MARK)?.to_owned()));
        below(facts, format!("{prefix}{PREFIX}")).filter_map(read).collect()
    }

    /// Those that `owner` has or inherits. What follows from `memory` yields to a value of the same or a nearer owner.
    pub fn wanted_parameters<'m>(&'m self, owner: SettingOwner<'m>) -> BTreeMap<String, ParameterValue<'m>> {
        let (mut all, mut has_memory) = (BTreeMap::new(), false);
        for source in self.inheritance(owner, true) {
            for (name, text) in self.own_parameters(source) {
                all.entry(name).or_insert(ParameterValue { text, source, is_derived: false });
            }
            let Some(memory) = self.own_setting(source, &MEMORY).filter(|_| !has_memory) else { continue };
            has_memory = true;
            for (name, text) in memory.parse().into_iter().flat_map(for_memory) {
                all.entry(name.to_owned()).or_insert(ParameterValue { text, source, is_derived: true });
            }
        }
        if let SettingOwner::Database(database) = owner {
            self.preload_extensions(database, &mut all);
            let fixed = |name: &str, text: &str| {
                (name.to_owned(), ParameterValue { text: text.to_owned(), source: owner, is_derived: false })
            };
            all.extend(self.is_logical(database).then(|| fixed(crate::slots::WAL_LEVEL, "logical")));
            let retry_interval = || fixed(crate::slots::RETRY_INTERVAL, crate::slots::IMPORT_RETRY_INTERVAL);
            all.extend(self.is_importing(database.id).then(retry_interval));
        }
        all
    }

    /// Adds what the database's allowed extensions need.
    fn preload_extensions<'m>(
        &'m self,
        database: &'m Database,
        all: &mut BTreeMap<String, ParameterValue<'m>>,
    ) {
        let allowed = self.setting(SettingOwner::Database(database), &EXTENSIONS);
        let Some(source) = allowed.source else { return };
        let value = |text: &str| ParameterValue { text: text.to_owned(), source, is_derived: false };
        for library in extensions::names(&allowed.text).filter(|name| extensions::PRELOADED.contains(name)) {
            let list = &mut all.entry("shared_preload_libraries".to_owned()).or_insert(value("")).text;
            if !list.contains(library) {
                *list += &format!("{}{library}", if list.trim().is_empty() { "" } else { "," });
            }
            if library == "pg_cron" {
                if self.supports_replayed(ReplayedFeature::CronSessions) {
                    // Without a host, jobs connect to the postmaster's PGHOST, which is the proxy's socket.
                    all.insert("cron.host".to_owned(), value(""));
                } else {
                    // Instances have no TCP port, so under release 0.9 pg_cron must use background workers.
                    all.insert("cron.use_background_workers".to_owned(), value("on"));
                }
                all.insert("cron.database_name".to_owned(), value(&database.name));
            }
        }
    }

    /// The cluster's goal, with the values that the database has or inherits.
    pub fn capacity_goal_of(&self, database: &Database) -> Option<CapacityGoal> {
        let mut goal = self.capacity_goal()?;
        let owners = self.inheritance(SettingOwner::Database(database), true);
        let below_cluster = Vec::from_iter(owners.filter(|owner| !matches!(owner, SettingOwner::Cluster)));
        for setting in ClusterSetting::ALL {
            let own = |owner: &SettingOwner<'_>| self.own_setting(*owner, setting.setting())?.parse().ok();
            goal.values[setting] = below_cluster.iter().find_map(own).unwrap_or(goal.values[setting]);
        }
        Some(goal)
    }

    fn wanted_values(&self, database: &Database) -> Parameters {
        let wanted = self.wanted_parameters(SettingOwner::Database(database));
        wanted.into_iter().map(|(name, value)| (name, value.text)).collect()
    }

    fn stored_rollbacks(&self, database: &Database) -> impl Iterator<Item = (String, Rollback)> {
        below(self.database_facts.get(&database.id), ROLLED_BACK.to_owned())
            .filter_map(|(name, text)| Some((name.to_owned(), serde_json::from_str(text).ok()?)))
    }

    /// Those of the values that are still wanted.
    pub fn rollbacks(&self, database: &Database) -> BTreeMap<String, Rollback> {
        let is_wanted =
            |(name, of): &(String, Rollback)| self.wanted_values(database).get(name) == of.failed.as_ref();
        self.stored_rollbacks(database).filter(is_wanted).collect()
    }

    /// What the database's replicas are to run with.
    pub fn parameters(&self, database: &Database) -> Parameters {
        let mut all = self.wanted_values(database);
        for (name, rollback) in self.rollbacks(database) {
            all.remove(&name);
            all.extend(rollback.kept.map(|kept| (name, kept)));
        }
        all
    }

    /// The command by which the database keeps these values instead of the wanted ones.
    pub fn roll_back_parameters(
        &self,
        database: &Database,
        kept: &ParameterChanges,
        reason: &str,
    ) -> Command {
        let (wanted, reason) =
            (self.wanted_values(database), String::from_iter(reason.chars().take(REASON_LIMIT_CHARS)));
        let fact = |(name, kept): (&String, &Option<String>)| {
            let rollback =
                Rollback { failed: wanted.get(name).cloned(), kept: kept.clone(), reason: reason.clone() };
            Some((format!("{ROLLED_BACK}{name}"), serde_json::to_string(&rollback).ok()?))
        };
        Command::SetDatabaseFacts { database: database.id, facts: kept.iter().filter_map(fact).collect() }
    }

    /// The commands that forget the rollbacks of values that are no longer wanted, or that were just set again, by
    /// themselves or by `memory`.
    pub fn forget_rollbacks(&self, changed: &ParameterChanges, has_memory: bool) -> Vec<Command> {
        let mut changed = changed.clone();
        changed.extend(
            for_memory(0).into_iter().filter(|_| has_memory).map(|(name, _)| (name.to_owned(), None)),
        );
        let of = |database: &Database| {
            let is_over =
                |name: &String| changed.contains_key(name) || !self.rollbacks(database).contains_key(name);
            let over = self.stored_rollbacks(database).map(|(name, _)| name).filter(is_over);
            let facts = Facts::from_iter(over.map(|name| (format!("{ROLLED_BACK}{name}"), String::new())));
            (!facts.is_empty()).then_some(Command::SetDatabaseFacts { database: database.id, facts })
        };
        self.databases.values().filter_map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::promises::MEMORY_FACT;
    use crate::{CommandError, NodeId, NodeRecord};

    fn cluster() -> PartitionMap {
        let (mut map, placement) = (PartitionMap::default(), [1, 2, 3].map(NodeId).to_vec());
        for node in placement.clone() {
            map.apply(Command::RegisterNode(NodeRecord::sample(node))).unwrap();
            map.apply(Command::SetNodeFacts { node, facts: [MEMORY_FACT.entry(64 << 30)].into() }).unwrap();
        }
        map.apply(Command::CreateServer { name: "s".into(), admin: "u".into(), verifier: "v".into() })
            .unwrap();
        map.apply(Command::CreateDatabase { server: "s".into(), name: "d".into(), placement, now_ms: 0 })
            .unwrap();
        map
    }

    fn database(map: &PartitionMap) -> &Database {
        map.database_named("s", "d").unwrap()
    }

    fn change(name: &str, value: Option<&str>) -> ParameterChanges {
        [(name.to_owned(), value.map(str::to_owned))].into()
    }

    fn set(map: &mut PartitionMap, facts: Facts) -> Result<(), CommandError> {
        map.apply(map.change_stored(SettingOwner::Database(database(map)), facts).unwrap()).map(drop)
    }

    fn value(map: &PartitionMap, name: &str) -> Option<String> {
        map.parameters(database(map)).remove(name)
    }

    #[test]
    fn the_nearest_owner_wins_and_memory_is_reserved() {
        let map = &mut cluster();
        let memory = |gigabytes: u64| Facts::from([("memory".to_owned(), (gigabytes << 30).to_string())]);
        map.apply(Command::SetClusterSettings(as_facts(&change("shared_buffers", Some("1GB"))))).unwrap();
        assert_eq!(value(map, "shared_buffers").unwrap(), "1GB");
        set(map, memory(32)).unwrap();
        assert_eq!(value(map, "shared_buffers").unwrap(), "8192MB");
        set(map, as_facts(&change("shared_buffers", Some("")))).unwrap();
        assert_eq!(value(map, "shared_buffers").unwrap(), "");
        assert!(matches!(set(map, memory(60)), Err(CommandError::Unpromisable(_))));
    }

    #[test]
    fn a_rollback_lasts_until_the_value_is_set_again() {
        let (map, bad) = (&mut cluster(), change("huge_pages", Some("on")));
        set(map, as_facts(&bad)).unwrap();
        map.apply(map.roll_back_parameters(database(map), &change("huge_pages", None), "no")).unwrap();
        assert_eq!(value(map, "huge_pages"), None);
        assert_eq!(map.forget_rollbacks(&change("work_mem", None), true), []);
        map.apply(Command::Batch(map.forget_rollbacks(&bad, false))).unwrap();
        assert_eq!(value(map, "huge_pages").unwrap(), "on");
    }
}
