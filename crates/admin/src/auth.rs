//! Who may use the admin port: the login of the node's file, the operators and API tokens of the map, and whoever can
//! open the socket.

use quorate_model::login_scope::LoginScope;
use quorate_model::{Extensible, OperatorRole, PartitionMap};
use quorate_proxy::scram::ScramVerifier;
use sha2::{Digest, Sha256};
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
    /// The hash of an API token, whose role is looked up for each statement.
    pub token: Option<[u8; 32]>,
    /// Cancelled when the caller's session at the admin port ends.
    pub connection: Option<CancellationToken>,
}

/// What an HTTP request proves itself with. It has no `Debug`, because of the secrets.
pub enum HttpCredentials {
    Password { user: String, password: String },
    Token(String),
}

/// Lets scanners of source code recognise a token.
pub(crate) const TOKEN_PREFIX: &str = "quorate_api_";

/// A token holds its name, so that failed attempts are counted and logged by it.
pub fn api_token(name: &str, secret: [u8; 32]) -> String {
    format!("{TOKEN_PREFIX}{name}_{}", hex::encode(secret))
}

pub fn api_token_hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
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
        (AdminCaller { address, verifier, ..AdminCaller::trusted(name.to_owned()) }, expected)
    }
}

impl AdminCaller {
    /// An admin who needs no password.
    pub fn trusted(name: String) -> AdminCaller {
        AdminCaller { name, address: None, verifier: None, replaced: None, token: None, connection: None }
    }

    /// The caller, and whether the token is valid. No operator's name has a space, as this one's has.
    pub fn of_token(
        map: &PartitionMap,
        token: &str,
        address: SocketAddr,
        now_ms: u64,
    ) -> (AdminCaller, bool) {
        let named = token.strip_prefix(TOKEN_PREFIX).and_then(|rest| rest.rsplit_once('_'));
        let (known, hash) =
            (named.and_then(|(name, _)| map.api_tokens.get_key_value(name)), api_token_hash(token));
        let is_valid = known.is_some_and(|(_, Extensible(known))| {
            known.hash == hash && known.expires_ms.is_none_or(|end| now_ms < end)
        });
        let name = format!("token {}", known.map_or("?", |(name, _)| name));
        (AdminCaller { address: Some(address), token: Some(hash), ..AdminCaller::trusted(name) }, is_valid)
    }

    /// `None` once the operator was dropped or has another password.
    pub fn role(&self, map: &PartitionMap) -> Option<OperatorRole> {
        if let Some(hash) = self.token {
            return map
                .api_tokens
                .values()
                .map(|token| &token.0)
                .find(|token| token.hash == hash)
                .map(|token| token.role);
        }
        if self.verifier.is_none() {
            let is_replaced = self.replaced.as_ref().is_some_and(CancellationToken::is_cancelled);
            return (!is_replaced).then_some(OperatorRole::Admin);
        }
        let operator = map.access.operators.get(&self.name)?;
        (ScramVerifier::parse(&operator.verifier.0) == self.verifier).then_some(operator.role)
    }

    /// `None` if the caller is not limited to some servers.
    pub fn scope<'m>(&self, map: &'m PartitionMap) -> Option<&'m LoginScope> {
        let is_of_map = self.token.is_some() || self.verifier.is_some();
        map.login_scopes.get(&self.name).filter(|_| is_of_map).map(|Extensible(scope)| scope)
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

    #[test]
    fn a_token_is_valid_until_its_end_or_its_drop() {
        let (mut map, token, address) =
            (PartitionMap::default(), api_token("c_i", [7; 32]), ([127, 0, 0, 1], 1).into());
        let (hash, role, created_by) = (api_token_hash(&token), OperatorRole::Viewer, String::new());
        map.api_tokens.insert(
            "c_i".into(),
            Extensible(quorate_model::access::ApiToken { hash, role, expires_ms: Some(9), created_by }),
        );
        let attempts = [(token.as_str(), 8), (&token, 9), (&api_token("c_i", [8; 32]), 0), ("", 0)];
        assert_eq!(
            attempts.map(|(token, now_ms)| AdminCaller::of_token(&map, token, address, now_ms).1),
            [true, false, false, false]
        );
        let (caller, _) = AdminCaller::of_token(&map, &token, address, 0);
        assert_eq!((caller.name.as_str(), caller.role(&map)), ("token c_i", Some(role)));
        assert_eq!(caller.role(&PartitionMap::default()), None);
    }

    #[test]
    fn a_password_in_text_is_checked_like_one_by_scram() {
        let accepts =
            |user, password| admin_login().identify(&PartitionMap::default(), user, None).1.accepts(password);
        assert_eq!(
            [accepts("admin", "admin"), accepts("admin", "Admin"), accepts("eve", "admin")],
            [true, false, false]
        );
    }
}
