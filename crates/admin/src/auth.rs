//! Who may use the admin port: the login of the node's file, the operators of the map, and whoever can open the socket.

use quorate_model::{OperatorRole, PartitionMap};
use quorate_proxy::scram::ScramVerifier;
use std::net::SocketAddr;
use tokio_util::sync::CancellationToken;

/// The login of the node's file. It is an admin, and works whatever the map says.
#[derive(Clone, Debug)]
pub struct AdminLogin {
    pub user: String,
    pub verifier: ScramVerifier,
}

/// Who has logged in.
#[derive(Clone, Debug)]
pub struct AdminCaller {
    pub name: String,
    /// `None` at the socket.
    pub address: Option<SocketAddr>,
    /// Of an operator of the map, whose role is looked up for each statement.
    pub verifier: Option<ScramVerifier>,
    /// Of the file's login: cancelled when it gets another password.
    pub replaced: Option<CancellationToken>,
}

impl AdminLogin {
    /// The caller, and what its password is checked against. An unknown name fails like a wrong password.
    pub fn identify(
        &self,
        map: &PartitionMap,
        name: &str,
        address: Option<SocketAddr>,
    ) -> (AdminCaller, ScramVerifier) {
        let mock = || ScramVerifier::mock(&self.verifier.server_key, name);
        let of_map =
            || map.access.operators.get(name).and_then(|operator| ScramVerifier::parse(&operator.verifier.0));
        let verifier = (name != self.user).then(|| of_map().unwrap_or_else(mock));
        let expected = verifier.clone().unwrap_or_else(|| self.verifier.clone());
        (AdminCaller { name: name.to_owned(), address, verifier, replaced: None }, expected)
    }
}

impl AdminCaller {
    /// An admin who needs no password.
    pub fn trusted(name: String) -> AdminCaller {
        AdminCaller { name, address: None, verifier: None, replaced: None }
    }

    /// `None` once the operator was dropped or has another password.
    pub fn role(&self, map: &PartitionMap) -> Option<OperatorRole> {
        if self.verifier.is_none() {
            return Some(OperatorRole::Admin)
                .filter(|_| !self.replaced.as_ref().is_some_and(CancellationToken::is_cancelled));
        }
        let operator = map.access.operators.get(&self.name)?;
        (ScramVerifier::parse(&operator.verifier.0) == self.verifier).then_some(operator.role)
    }

    pub fn client(&self) -> String {
        self.address.map_or("socket".to_owned(), |address| address.ip().to_canonical().to_string())
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// The verifier that PostgreSQL 15 stored for the password `admin`.
    const ADMIN: &str = "SCRAM-SHA-256$4096:edQII+Zg9I4dlNRo7edPoA==$aSUCNXWHJKuh358C6VHd9MW/STw2S7+BlnAAVUM7yow=:xm23s4p1xA4qDQCQ/g8+15093MDeF+73zrfMZmIQWaU=";

    pub fn admin_login() -> AdminLogin {
        AdminLogin { user: "admin".to_owned(), verifier: ScramVerifier::parse(ADMIN).unwrap() }
    }

    #[test]
    fn an_unknown_user_has_a_stable_salt_and_no_role() {
        let (login, map) = (admin_login(), PartitionMap::default());
        let [(eve, a), (_, b), (_, other)] =
            ["eve", "eve", "mallory"].map(|name| login.identify(&map, name, None));
        assert_eq!(
            (&a.salt, a.salt.len(), a.iterations),
            (&b.salt, login.verifier.salt.len(), login.verifier.iterations)
        );
        assert_ne!(a.salt, other.salt);
        assert_eq!(eve.role(&map), None);
    }
}
