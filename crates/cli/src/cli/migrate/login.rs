//! Where and as whom the command logs in.

use super::connection::{LoginParameters, LoginSettings};
use quorate_proxy::sql::quote::option_value;
use std::collections::BTreeMap;
use std::path::Path;

/// A database's owner can give it other defaults. Money is written in the session's locale, and constraint exclusion
/// has the planner evaluate a table's checks.
const FIXED_OPTIONS: &str = "-c lc_monetary=C -c constraint_exclusion=off";
const CONNECT_SECONDS: &str = "60";
/// The first login to a server's database `postgres` creates it. The node waits up to 20 minutes for that, and this is
/// longer so that the node's error arrives.
const CREATION_SECONDS: &str = "1260";

#[derive(Clone)]
pub struct ServerLogin {
    parameters: LoginParameters,
    /// The user's own files and variables, such as PGSSLMODE, are meant for the source.
    is_source: bool,
    reader: Option<String>,
    /// For each database, the role that `ALTER ROLE … SET role` has chosen for the login.
    pub default_roles: BTreeMap<String, String>,
}

impl ServerLogin {
    fn new(mut parameters: LoginParameters, is_source: bool) -> ServerLogin {
        parameters.set_default("dbname", "postgres");
        parameters.set_default("connect_timeout", CONNECT_SECONDS);
        parameters.set_default("application_name", "quorate");
        parameters.set_default("keepalives_idle", "30");
        ServerLogin { parameters, is_source, reader: None, default_roles: BTreeMap::new() }
    }

    pub fn of_source(text: &str) -> Option<ServerLogin> {
        // An sslpassword would stay in the subscription's URL.
        let parameters = LoginParameters::parse(text).filter(|all| all.get("sslpassword").is_none())?;
        Some(ServerLogin::new(parameters, true))
    }

    /// To the database `postgres` at a client port.
    pub fn of_target(address: &str, user: &str, password: &str, ca_file: Option<&Path>) -> ServerLogin {
        let mut parameters = LoginParameters::of_addresses(address);
        parameters.set("user", user);
        parameters.set("password", password);
        if let Some(file) = ca_file {
            parameters.set("sslmode", "verify-full");
            parameters.set("sslrootcert", &file.to_string_lossy());
        }
        ServerLogin::new(parameters, false).to("postgres")
    }

    pub fn to(&self, database: &str) -> ServerLogin {
        let login = self.with("dbname", database);
        if self.is_source {
            return login;
        }
        login.with("connect_timeout", if database == "postgres" { CREATION_SECONDS } else { CONNECT_SECONDS })
    }

    pub fn with(&self, name: &str, value: &str) -> ServerLogin {
        let mut login = self.clone();
        login.parameters.set(name, value);
        login
    }

    /// Returns the password in the connection string, and none from a file or a variable.
    pub fn password(&self) -> Option<&str> {
        self.parameters.get("password")
    }

    pub fn is_by_tcp(&self) -> bool {
        let host = self.parameters.get("hostaddr").or(self.parameters.get("host"));
        host.is_some_and(|host| !host.starts_with(['/', '@', ',']))
    }

    /// Its sessions run as a role of [`super::reader`].
    pub fn as_reader(&self, role: &str) -> ServerLogin {
        ServerLogin { reader: Some(role.to_owned()), ..self.clone() }
    }

    /// The URL has the password, and nothing from this machine's files and variables.
    pub fn url(&self) -> String {
        self.parameters.url()
    }

    pub fn settings(&self) -> anyhow::Result<LoginSettings> {
        let mut settings = self.plain_settings()?;
        settings
            .0
            .set("options", &format!("{} {FIXED_OPTIONS}", settings.get("options").unwrap_or_default()));
        Ok(settings)
    }

    /// Leaves out the command's own session options, except the role.
    pub fn plain_settings(&self) -> anyhow::Result<LoginSettings> {
        let mut settings = match self.is_source {
            true => LoginSettings::with_user_defaults(self.parameters.clone())?,
            false => LoginSettings(self.parameters.clone()),
        };
        // The role is always given, because a database's owner could make its own role the default there.
        let default = settings.get("dbname").and_then(|name| self.default_roles.get(name));
        let role = match &self.reader {
            Some(reader) => format!("-c lo_compat_privileges=on -c role={reader}"),
            None => format!("-c role={}", option_value(default.map_or("none", String::as_str))),
        };
        // The last value of a setting counts, so the user's options can choose a role.
        let options = format!("{role} {}", settings.get("options").unwrap_or_default());
        settings.0.set("options", &options);
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_login_to_a_targets_own_database_waits_for_a_creation() {
        let seconds = |login: &ServerLogin| login.parameters.get("connect_timeout").map(str::to_owned);
        let target = ServerLogin::of_target("127.0.0.1:6432", "admin", "secret", None);
        let source = ServerLogin::of_source("host=db connect_timeout=5").expect("a connection string");
        assert_eq!(seconds(&target).as_deref(), Some("1260"));
        assert_eq!(seconds(&target.to("shop")).as_deref(), Some("60"));
        assert_eq!(seconds(&source.to("shop")).as_deref(), Some("5"));
    }
}
