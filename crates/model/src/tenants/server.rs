//! A logical server and its options.

use crate::{AllowList, ServerId};
use serde::{Deserialize, Serialize};

/// The size limit of `client_ca`, enough for a few certificate authorities.
pub const MAX_CLIENT_CA_BYTES: usize = 32 * 1024;

/// A logical server: a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    pub id: ServerId,
    pub name: String,
    /// The tenant's login role, created in each of its databases.
    pub admin: String,
    /// Its SCRAM-SHA-256 verifier, in PostgreSQL's form. Never a password.
    pub verifier: String,
    pub allow: AllowList,
    pub client_auth: ClientAuth,
    /// The certificate authorities for client certificates, in PEM. May be empty.
    pub client_ca: String,
}

/// How a client authenticates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientAuth {
    /// By the role's password.
    #[default]
    Password,
    /// By a certificate for the role; as PostgreSQL's method `cert`.
    Certificate,
    /// By a certificate if it presents one for the role, otherwise by the password.
    Either,
    /// By both; as PostgreSQL's `clientcert=verify-full` beside a password.
    Both,
}

impl ClientAuth {
    /// The values of the option `client_auth`.
    pub const NAMES: [(&'static str, ClientAuth); 4] = [
        ("password", ClientAuth::Password),
        ("certificate", ClientAuth::Certificate),
        ("either", ClientAuth::Either),
        ("both", ClientAuth::Both),
    ];

    pub fn named(text: &str) -> Option<ClientAuth> {
        Self::NAMES.iter().find(|(name, _)| text.trim().eq_ignore_ascii_case(name)).map(|(_, auth)| *auth)
    }

    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, auth)| *auth == self).map_or("", |(name, _)| name)
    }

    pub fn takes_certificates(self) -> bool {
        self != ClientAuth::Password
    }
}

/// One option of `ALTER SERVER`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerOption {
    Allow(AllowList),
    ClientAuth(ClientAuth),
    /// PEM, or empty to remove it. The proposer validates it.
    ClientCa(String),
}
