//! What an archive says of its database, beside the data. Later releases must read it, and add only optional fields.

use quorate_archive::archive::{ABOUT, Archive};
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::keys::Keyring;
use quorate_model::backups::{FormerServer, REPLACED};
use quorate_model::facts::travel::is_setting;
use quorate_model::parameters::{self, Parameters};
use quorate_model::roles::ServerRoles;
use quorate_model::settings::{Setting, TIER};
use quorate_model::shared::CopyOnWrite;
use quorate_model::{
    Database, DatabaseId, DatabaseOptions, Facts, PartitionMap, Server, ServerTravelPath, SettingOwner,
    SqlError, TlsRule, TravelPath,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// It has no `Debug`, because the server has the verifier of a password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseDescription {
    pub cluster: String,
    pub id: DatabaseId,
    pub server: Server,
    pub tls: Option<TlsRule>,
    pub roles: CopyOnWrite<ServerRoles>,
    pub name: String,
    pub options: DatabaseOptions,
    /// Those that belong to the data: its major, collations, extensions and locale.
    pub facts: Facts,
    /// Its own objective and settings of backups. They mean something only with those of `inherited`.
    pub settings: Facts,
    /// Since 0.9, like those below.
    #[serde(default)]
    pub inherited: Option<InheritedSettings>,
    /// The folders of the archives of the database whose place it has taken.
    #[serde(default)]
    pub replaces: Vec<String>,
    /// When the database was dropped, or stopped writing this archive.
    #[serde(default)]
    pub ended_ms: Option<u64>,
    /// The archive has every commit up to its end.
    #[serde(default)]
    pub is_complete: bool,
    /// The region that owns the server, if the database is a copy of that region's. Since 0.10.
    #[serde(default)]
    pub follows: Option<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritedSettings {
    /// Only in an archive with the cluster's own address and recovery keys. Others may be a tenant's to read.
    pub cluster: Option<OwnSettings>,
    /// With `cluster` all that are not built in, and else those in use.
    pub tiers: BTreeMap<String, OwnSettings>,
    pub server: OwnSettings,
}

/// What was set on the cluster, a tier or a server itself, as it is stored.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnSettings {
    pub settings: Facts,
    pub parameters: Parameters,
}

impl OwnSettings {
    fn of(map: &PartitionMap, owner: SettingOwner<'_>) -> OwnSettings {
        let own = |setting: &Setting| Some((setting.name.to_owned(), map.own_setting(owner, setting)?));
        OwnSettings {
            settings: owner.scope().settings().filter_map(own).collect(),
            parameters: map.own_parameters(owner),
        }
    }

    /// The settings and parameters that go along with a server on this path.
    pub fn carried(&self, path: ServerTravelPath) -> OwnSettings {
        let mut parameters = self.parameters.clone();
        parameters.retain(|name, _| path.carries(&format!("{}{name}", parameters::PREFIX)));
        OwnSettings { settings: path.carried(Some(&self.settings)), parameters }
    }
}

impl InheritedSettings {
    fn of(map: &PartitionMap, server: &Server, database: &Database) -> InheritedSettings {
        let (own, common) = (map.archive_policy(database), map.policy_over(None, None));
        let is_common = (own.address, own.recovery_keys) == (common.address, common.recovery_keys);
        let used = [SettingOwner::Server(server), SettingOwner::Database(database)]
            .map(|owner| map.own_setting(owner, &TIER));
        let tiers = map
            .objectives
            .tiers
            .keys()
            .filter(|name| is_common || used.iter().flatten().any(|used| used == *name));
        InheritedSettings {
            cluster: is_common.then(|| OwnSettings::of(map, SettingOwner::Cluster)),
            tiers: tiers.map(|name| (name.clone(), OwnSettings::of(map, SettingOwner::Tier(name)))).collect(),
            server: OwnSettings::of(map, SettingOwner::Server(server)).carried(ServerTravelPath::Restore),
        }
    }
}

fn cluster_of(map: &PartitionMap) -> String {
    map.cluster.map(|id| id.to_string()).unwrap_or_default()
}

impl DatabaseDescription {
    pub fn of(map: &PartitionMap, database: &Database) -> Option<DatabaseDescription> {
        let mut facts = TravelPath::Restore.carried(map.database_facts.get(&database.id));
        facts.retain(|name, _| !is_setting(name));
        let (server, replaced) =
            (map.servers.get(&database.server)?, map.database_value(database.id, &REPLACED));
        Some(DatabaseDescription {
            cluster: cluster_of(map),
            id: database.id,
            server: server.clone(),
            tls: map.access.tls.get(&database.server).copied(),
            roles: map.tenants.roles.get(&database.server).cloned().unwrap_or_default(),
            name: database.name.clone(),
            options: database.options,
            facts,
            settings: map.setting_facts(database.id),
            inherited: Some(InheritedSettings::of(map, server, database)),
            replaces: replaced
                .into_iter()
                .flat_map(|id| map.backups.of(id))
                .map(|record| record.place.folder.clone())
                .collect(),
            ended_ms: None,
            is_complete: false,
            follows: map.geo_of(database).filter(|_| database.is_following()).map(|geo| geo.region.clone()),
        })
    }

    /// Takes over what has changed since a dropped database's archive was last written: its settings at the drop, and its
    /// server as it is now.
    pub fn refresh_dropped(&mut self, map: &PartitionMap) {
        let Some(server) = map.servers.get(&self.server.id).filter(|_| self.is_of_cluster(map)) else {
            return;
        };
        self.server = server.clone();
        self.tls = map.access.tls.get(&server.id).copied();
        self.roles = map.tenants.roles.get(&server.id).cloned().unwrap_or_default();
        // A dropped copy has `geo = 'off'`, which its database had not.
        if let Some(kept) = map.tenants.dropped.get(&self.id).filter(|kept| !kept.record.is_following()) {
            self.settings = kept.facts.clone();
            self.settings.retain(|name, _| is_setting(name));
        }
        if let Some(inherited) = &mut self.inherited {
            let owner = SettingOwner::Server(server);
            inherited.server = OwnSettings::of(map, owner).carried(ServerTravelPath::Restore);
            let tier = map.own_setting(owner, &TIER).filter(|name| map.objectives.tiers.contains_key(name));
            inherited
                .tiers
                .extend(tier.map(|name| (name.clone(), OwnSettings::of(map, SettingOwner::Tier(&name)))));
        }
    }

    pub async fn read(archive: &Archive, keys: Option<&Keyring>) -> ArchiveResult<DatabaseDescription> {
        let object = archive.path(ABOUT);
        let about = archive.about_file().await?.ok_or_else(|| ArchiveError::Missing(object.clone()))?;
        // The parser's own words might quote the verifier.
        serde_json::from_slice(&archive.read_about(&about, keys).await?)
            .map_err(|_| ArchiveError::Damaged { object, why: "it is no description".to_owned() })
    }

    pub async fn write(&self, archive: &Archive, keys: Option<&Keyring>) -> ArchiveResult<()> {
        let text =
            serde_json::to_vec_pretty(self).map_err(|error| ArchiveError::Source(error.to_string()))?;
        archive.describe(&self.name, &text, keys).await
    }

    /// For a restore of a follower's archive that the other region will not hear of.
    pub fn second_writer_warning(&self) -> Option<SqlError> {
        let region = self.follows.as_ref()?;
        let name = format!("{}.{}", self.server.name, self.name);
        let warning =
            SqlError::warning(format!("this archive of {name} is that of a copy of region {region}"));
        Some(
            warning
                .hint("If that region still serves the database, keep clients away from the restored one."),
        )
    }

    pub fn former_server(&self) -> FormerServer {
        let (roles, origin) =
            (ServerRoles::clone(&self.roles), format!("{}/{}", self.cluster, self.server.id));
        FormerServer { server: self.server.clone(), tls: self.tls, roles, origin }
    }

    pub fn is_of_cluster(&self, map: &PartitionMap) -> bool {
        self.cluster == cluster_of(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_description() {
        quorate_recorded::records!("archived-database").json::<DatabaseDescription>("description").check();
    }
}
