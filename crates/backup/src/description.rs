//! What an archive says of its database, beside the data. Later releases must read it, and add only optional fields.

use quorate_model::backups::FormerServer;
use quorate_model::backups::settings::ArchiveSetting;
use quorate_model::objective::FACT_PREFIX;
use quorate_model::roles::ServerRoles;
use quorate_model::shared::CopyOnWrite;
use quorate_model::tenants::{BY_TENANT, OPTION_PREFIX};
use quorate_model::{Database, DatabaseId, DatabaseOptions, Facts, PartitionMap, Server, TlsRule};
use serde::{Deserialize, Serialize};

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
    /// Its own objective and settings of backups. They mean something only in its cluster.
    pub settings: Facts,
}

fn cluster_of(map: &PartitionMap) -> String {
    map.cluster.map(|id| id.to_string()).unwrap_or_default()
}

impl DatabaseDescription {
    pub fn of(map: &PartitionMap, database: &Database) -> Option<DatabaseDescription> {
        let facts_that = |is_meant: &dyn Fn(&str) -> bool| {
            let all = map.database_facts.get(&database.id).into_iter().flatten();
            all.filter(|(name, _)| is_meant(name))
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect()
        };
        let is_setting = |name: &str| ArchiveSetting::ALL.iter().any(|setting| setting.name() == name);
        Some(DatabaseDescription {
            cluster: cluster_of(map),
            id: database.id,
            server: map.servers.get(&database.server)?.clone(),
            tls: map.access.tls.get(&database.server).copied(),
            roles: map.tenants.roles.get(&database.server).cloned().unwrap_or_default(),
            name: database.name.clone(),
            options: database.options,
            facts: facts_that(&|name| {
                name.starts_with("postgres.") || name.starts_with(OPTION_PREFIX) || name == BY_TENANT.0
            }),
            settings: facts_that(&|name| name.starts_with(FACT_PREFIX) || is_setting(name)),
        })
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
