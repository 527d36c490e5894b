//! What the map says of a login: its rule for TLS, and its password.

use crate::access::{TLS_SETTING, TlsRule};
use crate::{Database, DatabaseId, PartitionMap, ServerId};

impl PartitionMap {
    /// The cluster's rule, if one was ever set.
    pub fn cluster_tls(&self) -> Option<TlsRule> {
        TlsRule::named(self.cluster_settings.get(TLS_SETTING)?)
    }

    /// The rule for a server's clients, or for operators, at a node whose file says `of_node`. That replaces the
    /// cluster's rule, and no server goes below it.
    pub fn tls_rule(&self, of_node: Option<TlsRule>, server: Option<ServerId>) -> TlsRule {
        let of_server = server.and_then(|server| self.access.tls.get(&server).copied());
        of_server.max(of_node).or(self.cluster_tls()).unwrap_or(TlsRule::Optional)
    }

    /// The verifier that the database's admin login was last known to have.
    pub fn known_verifier(&self, database: &Database) -> Option<&str> {
        match self.access.passwords.get(&database.id) {
            Some(former) => Some(&former.verifier.0),
            None => self.servers.get(&database.server).map(|server| server.verifier.as_str()),
        }
    }

    pub fn is_password_due(&self, database: DatabaseId) -> bool {
        self.access.passwords.get(&database).is_some_and(|former| former.is_due)
    }
}
