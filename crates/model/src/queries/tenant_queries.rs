//! What the map tells of a logical server's databases and roles.

use crate::settings::{COPIES, EXTENSIONS};
use crate::tenants::{CREATION_OPTIONS, OPTION_PREFIX, extensions};
use crate::{Database, DatabaseId, PartitionMap, ServerId, SettingOwner};

impl PartitionMap {
    pub fn databases_of(&self, server: ServerId) -> impl Iterator<Item = &Database> {
        self.databases.values().filter(move |database| database.server == server)
    }

    /// Whether this is the admin login or a role of the server.
    pub fn server_knows(&self, server: ServerId, role: &str) -> bool {
        self.servers.get(&server).is_some_and(|server| server.admin == role)
            || self.tenants.roles.get(&server).is_some_and(|roles| roles.named(role).is_some())
    }

    /// Whether the user is the admin login, and the database's PostgreSQL has no harmless `CREATEROLE`.
    pub fn lends_roles(&self, database: &Database, user: &str) -> bool {
        self.database_major(database.id) == Some(15)
            && self.servers.get(&database.server).is_some_and(|server| server.admin == user)
    }

    /// Those that an operator has allowed, beside the ones that every tenant may create.
    pub fn allowed_extensions(&self, owner: SettingOwner<'_>) -> Vec<String> {
        extensions::names(&self.setting(owner, &EXTENSIONS).text).map(str::to_owned).collect()
    }

    /// Whether new databases get a single copy, for development.
    pub fn makes_single_copies(&self) -> bool {
        self.setting(SettingOwner::Cluster, &COPIES).text == "1"
    }

    /// Those of [`CREATION_OPTIONS`] that the database was given.
    pub fn creation_options(&self, database: DatabaseId) -> Vec<(&'static str, String)> {
        let value = |name| self.database_fact(database, &format!("{OPTION_PREFIX}{name}")).map(str::to_owned);
        CREATION_OPTIONS.into_iter().filter_map(|name| Some((name, value(name)?))).collect()
    }
}
