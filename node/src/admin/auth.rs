//! The admin port's single login, authenticated with SCRAM-SHA-256. An unknown user gets the same exchange and the
//! same error as a wrong password.

use pgwire::api::auth::sasl::scram::ScramSecret;
use pgwire::api::auth::{AuthSource, LoginInfo, Password};
use pgwire::error::{PgWireError, PgWireResult};
use quorate_proxy::scram::ScramVerifier;

#[derive(Clone, Debug)]
pub struct AdminLogin {
    pub user: String,
    pub verifier: ScramVerifier,
}

impl AdminLogin {
    fn verifier_for(&self, user: &str) -> ScramVerifier {
        if user == self.user {
            return self.verifier.clone();
        }
        let mut mock = ScramVerifier::mock(&self.verifier.server_key, user);
        // pgwire does not know that this is a mock, so the key alone must reject every proof.
        mock.stored_key = rand::random();
        mock
    }
}

#[async_trait::async_trait]
impl AuthSource for AdminLogin {
    async fn get_password(&self, login: &LoginInfo) -> PgWireResult<Password> {
        Err(PgWireError::InvalidPassword(login.user().unwrap_or_default().to_owned()))
    }

    async fn get_scram_secret(&self, login: &LoginInfo) -> PgWireResult<(ScramSecret, Option<()>)> {
        let verifier = self.verifier_for(login.user().unwrap_or_default());
        let secret = ScramSecret::Verifier {
            salt: verifier.salt,
            iterations: verifier.iterations as usize,
            stored_key: verifier.stored_key.to_vec(),
            server_key: verifier.server_key.to_vec(),
        };
        Ok((secret, None))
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
    fn an_unknown_user_has_a_stable_salt_and_no_password() {
        let verifier = ScramVerifier::parse(&quorate_proxy::scram::verifier("secret")).unwrap();
        let login = AdminLogin { verifier, ..admin_login() };
        let (a, b) = (login.verifier_for("eve"), login.verifier_for("eve"));
        assert_eq!(a.salt, b.salt);
        assert_eq!((a.salt.len(), a.iterations), (login.verifier.salt.len(), login.verifier.iterations));
        assert_ne!(a.salt, login.verifier_for("mallory").salt);
        assert_ne!(a.stored_key, b.stored_key);
    }
}
