//! What the cluster has of an instance: the rows of `SHOW UNIT OF`.

use std::collections::BTreeMap;

/// A server's, a role's or a database's.
pub(crate) type StateProperties = BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstanceState {
    /// Empty if it does not exist.
    pub(crate) server: StateProperties,
    pub(crate) roles: BTreeMap<String, StateProperties>,
    pub(crate) databases: BTreeMap<String, StateProperties>,
}

pub(crate) fn value<'a>(of: Option<&'a StateProperties>, name: &str) -> &'a str {
    of.and_then(|properties| properties.get(name)).map_or("", String::as_str)
}

impl InstanceState {
    pub fn add(&mut self, kind: &str, name: &str, property: &str, value: &str) {
        let properties = match kind {
            "server" => &mut self.server,
            "role" => self.roles.entry(name.to_owned()).or_default(),
            "database" => self.databases.entry(name.to_owned()).or_default(),
            _ => return,
        };
        properties.insert(property.to_owned(), value.to_owned());
    }

    /// It changes when the database may have lost commits.
    pub fn history(&self, database: &str) -> &str {
        value(self.databases.get(database), ".history")
    }
}
