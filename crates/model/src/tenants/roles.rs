//! The roles of a logical server, which each of its databases follows. Since 0.7.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

pub const MAX_ROLES: usize = 1_000;
/// For the names and values of all roles of one server.
pub const MAX_ROLE_BYTES: usize = 1 << 20;
/// The field with a role's SCRAM verifier.
pub const PASSWORD: &str = "password";
/// With a role's name behind it, the field that makes another its member.
pub const MEMBER_OF: &str = "in.";

/// Attributes, settings and memberships as text. An empty value says that the role does not have it; of what is not
/// named, each database keeps its own. `Debug` shows no values.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleFields(pub BTreeMap<String, String>);

impl fmt::Debug for RoleFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl RoleFields {
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerRoles {
    /// Counts the changes.
    pub version: u64,
    /// By the version that made them, which outlasts a change of name.
    pub roles: BTreeMap<u64, ServerRole>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerRole {
    pub name: String,
    /// The name under which databases may have had it before it became the server's.
    pub inherited: Option<String>,
    /// `None`: it is dropped. Only an inherited role stays for that.
    pub fields: Option<RoleFields>,
}

/// What has happened to a role in one database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleChange {
    /// `None` if that database does not know the role as the server's.
    pub id: Option<u64>,
    /// Its name before the change, if it was that database's own.
    pub inherited: Option<String>,
    /// The name that it has now.
    pub name: String,
    pub is_renamed: bool,
    /// Those that have changed. `None`: it was dropped.
    pub fields: Option<RoleFields>,
}

impl ServerRoles {
    /// With its id. Dropped roles have no name.
    pub fn named(&self, name: &str) -> Option<(u64, &RoleFields)> {
        self.roles
            .iter()
            .find_map(|(id, role)| Some((*id, role.fields.as_ref().filter(|_| role.name == name)?)))
    }
}
