//! The commands that create, alter and drop logical servers.

use super::names::check_name;
use crate::map::RESERVED_LOGINS;
use crate::server::MAX_CLIENT_CA_BYTES;
use crate::{CommandError, CommandResult, PartitionMap, Server, ServerId, ServerOption};

impl PartitionMap {
    pub(super) fn create_server(
        &mut self,
        name: String,
        admin: String,
        verifier: String,
    ) -> Result<CommandResult, CommandError> {
        check_name("server", &name)?;
        check_name("login", &admin)?;
        if admin.starts_with("pg_") || RESERVED_LOGINS.contains(&admin.as_str()) {
            return Err(CommandError::InvalidName(format!("login \"{admin}\" is reserved")));
        }
        if self.server_named(&name).is_some() {
            return Err(CommandError::AlreadyExists(format!("server \"{name}\"")));
        }
        let id = ServerId(self.next_id());
        let (allow, client_auth, client_ca) = Default::default();
        self.servers.insert(id, Server { id, name, admin, verifier, allow, client_auth, client_ca });
        Ok(CommandResult::Server(id))
    }

    pub(super) fn drop_server(&mut self, name: &str) -> Result<CommandResult, CommandError> {
        let id = self.server_named(name).ok_or_else(|| CommandError::NoSuchServer(name.to_owned()))?.id;
        if self.databases.values().any(|d| d.server == id) {
            return Err(CommandError::ServerNotEmpty(name.to_owned()));
        }
        self.servers.remove(&id);
        self.objectives.servers.remove(&id);
        self.access.tls.remove(&id);
        self.tenants.forget_server(id);
        self.backups.servers.remove(&id);
        self.availability.forget_server(id);
        Ok(CommandResult::Done)
    }

    pub(super) fn set_server_option(
        &mut self,
        name: &str,
        option: ServerOption,
    ) -> Result<CommandResult, CommandError> {
        let server = self.servers.values_mut().find(|s| s.name == name);
        let server = server.ok_or_else(|| CommandError::NoSuchServer(name.to_owned()))?;
        let mut changed = server.clone();
        match option {
            ServerOption::Allow(allow) => changed.allow = allow,
            ServerOption::ClientAuth(auth) => changed.client_auth = auth,
            ServerOption::ClientCa(pem) if pem.len() > MAX_CLIENT_CA_BYTES => {
                let reason = format!("certificates of more than {MAX_CLIENT_CA_BYTES} bytes");
                return Err(CommandError::LimitReached(reason));
            }
            ServerOption::ClientCa(pem) => changed.client_ca = pem,
        }
        // Without a CA, no client could log in with a certificate.
        if changed.client_auth.takes_certificates() && changed.client_ca.is_empty() {
            return Err(CommandError::Unsafe(format!(
                "server \"{name}\" has no client_ca, and client_auth = '{}' needs one",
                changed.client_auth.name()
            )));
        }
        *server = changed;
        Ok(CommandResult::Done)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{ClientAuth, Command};

    #[test]
    fn certificate_authentication_needs_a_client_ca() {
        let mut map = PartitionMap::default();
        let create = Command::CreateServer { name: "s".into(), admin: "u".into(), verifier: "v".into() };
        map.apply(create).unwrap();
        let mut set =
            |option: ServerOption| map.apply(Command::SetServerOption { server: "s".into(), option });
        for (name, auth) in ClientAuth::NAMES {
            assert_eq!((ClientAuth::named(name), auth.name()), (Some(auth), name));
            let applied = set(ServerOption::ClientAuth(auth));
            assert_eq!(applied.is_ok(), auth == ClientAuth::Password, "{name}");
        }
        set(ServerOption::ClientCa("pem".into())).unwrap();
        set(ServerOption::ClientAuth(ClientAuth::Both)).unwrap();
        assert!(matches!(set(ServerOption::ClientCa(String::new())), Err(CommandError::Unsafe(_))));
        let much = ServerOption::ClientCa("x".repeat(MAX_CLIENT_CA_BYTES + 1));
        assert!(matches!(set(much), Err(CommandError::LimitReached(_))));
        set(ServerOption::ClientAuth(ClientAuth::Password)).unwrap();
        set(ServerOption::ClientCa(String::new())).unwrap();
    }
}
