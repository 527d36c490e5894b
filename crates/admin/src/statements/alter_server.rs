//! `ALTER SERVER`: the options of a logical server.

use super::objective::{self, SetObjective};
use super::passwords::{Password, SetServerPassword};
use super::{StatementSpec, backups, max_databases, option, tls_rule};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::backups::settings::ArchiveOwner;
use quorate_model::{AllowList, ClientAuth, Command, ObjectiveOwner, ServerOption, SqlError, lookup};
use quorate_proxy::certificate::ClientAuthorities;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["ALTER", "SERVER"],
    permission: Permission::ADMIN,
    syntax: "ALTER SERVER s SET allow = 'all' | '10.0.0.0/8, 192.0.2.7', \
        or client_auth = 'password' | 'certificate' | 'either' | 'both', or client_ca = '-----BEGIN CERTIFICATE-----…', \
        or tls = 'optional' | 'remote' | 'required' | 'bound', or max_databases = 32, or archive = 's3://…' | 'none'; \
        ALTER SERVER s RESET tls, or max_databases, or archive; ALTER SERVER s PASSWORD 'p'; \
        ALTER SERVER s SET (tier = 'basic', name = value, …), or RESET (name, …), or RESET ALL",
    help: "changes the access rules for new sessions; allow: the addresses that clients may connect from; \
           client_auth: whether they need the role's password or a certificate whose common name is the \
           role; client_ca: the CAs of these certificates (PEM, or '' for none); tls: who must use TLS, instead of the \
           cluster's rule; max_databases: up to how many its admin login may create more; \
           archive: like every setting of SHOW ARCHIVE, for its databases instead of the cluster's; \
           PASSWORD: that of its admin login, in all its databases and in later ones; SET (…): the objective that \
           each of its databases inherits, with the terms of SHOW TIERS",
    example: "ALTER SERVER shop SET allow = '10.0.0.0/8'",
    parse: |cursor| {
        let name = cursor.name("the name of a server")?;
        let owner = ObjectiveOwner::Server(name.clone());
        if cursor.accept("PASSWORD") {
            return Ok(Arc::new(SetServerPassword { server: name, password: Password::read(cursor)? }));
        }
        let archived = || ArchiveOwner::Server(name.clone());
        if cursor.accept("RESET") {
            if let Some(statement) = backups::settings::parse_change(cursor, archived, true)? {
                return Ok(statement);
            }
            if cursor.accept("TLS") {
                return tls_rule::parse(cursor, Some(name), true);
            }
            if cursor.accept("MAX_DATABASES") {
                return max_databases::parse(cursor, name, true);
            }
            return Ok(Arc::new(SetObjective { owner, changes: objective::resets(cursor, true)? }));
        }
        if !cursor.accept("SET") {
            return Err(cursor.unexpected(&["SET", "RESET", "PASSWORD"]));
        }
        if let Some(statement) = backups::settings::parse_change(cursor, archived, false)? {
            return Ok(statement);
        }
        if cursor.accept("TLS") {
            return tls_rule::parse(cursor, Some(name), false);
        }
        if cursor.accept("MAX_DATABASES") {
            return max_databases::parse(cursor, name, false);
        }
        if objective::is_next(cursor) {
            return Ok(Arc::new(SetObjective { owner, changes: objective::values(cursor, true)? }));
        }
        let option = read(cursor)?;
        Ok(Arc::new(AlterServer { name, option }))
    },
};

fn read(cursor: &mut TokenCursor<'_>) -> Result<ServerOption, SqlError> {
    if cursor.accept("ALLOW") {
        return option::value(cursor, "'all', or addresses and networks with commas between them", |text| {
            AllowList::parse(text).map(ServerOption::Allow).map_err(|error| error.to_string())
        });
    }
    if cursor.accept("CLIENT_AUTH") {
        let named = |text: &str| ClientAuth::named(text).map(ServerOption::ClientAuth);
        return option::named(cursor, "client_auth", "'password', 'certificate', 'either' or 'both'", named);
    }
    if cursor.accept("CLIENT_CA") {
        return option::value(cursor, "certificates of authorities in PEM, or ''", |text| {
            if !text.trim().is_empty() {
                ClientAuthorities::parse(text).map_err(|error| format!("client_ca: {error}"))?;
            }
            Ok(ServerOption::ClientCa(text.trim().to_owned()))
        });
    }
    Err(cursor.unexpected(
        &[
            &["ALLOW", "CLIENT_AUTH", "CLIENT_CA", "TLS", "MAX_DATABASES"][..],
            &backups::settings::names(),
            &objective::names(true),
        ]
        .concat(),
    ))
}

#[derive(Debug)]
struct AlterServer {
    name: String,
    option: ServerOption,
}

#[async_trait::async_trait]
impl AdminStatement for AlterServer {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        lookup::server(&*session.fresh_map().await, &self.name)?;
        let command = Command::SetServerOption { server: self.name.clone(), option: self.option.clone() };
        session.propose(command).await?;
        Ok(StatementResult::Done("ALTER SERVER"))
    }
}
