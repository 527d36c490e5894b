//! `ALTER CLUSTER`, `TIER`, `SERVER` and `DATABASE`: `SET` and `RESET` of every setting.

use super::expiry::{SetExpiry, read_lifetime};
use super::passwords::{Password, SetServerPassword};
use super::refresh_collation::RefreshCollation;
use super::{StatementSpec, archive_settings, objective};
use crate::language::cursor::TokenCursor;
use crate::language::setting::{SettingChanges, read_budget, read_changes};
use crate::lifecycle::{LifecycleRule, rules};
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::scope::StatementReach;
use crate::statement::{AdminStatement, SharedStatement, StatementContext};
use crate::unlogged;
use quorate_model::capacity::new_revision;
use quorate_model::parameters::{self, ParameterChanges};
use quorate_model::settings::{
    ADMIN_ALLOW, BALANCE, COPIES, COPY_RATE, EXTENSIONS, FAILOVER, MEMORY, METRICS_AUTH, SUSPENDED, Setting,
    SettingGroup, SettingScope, TLS,
};
use quorate_model::tenants::extensions::PRELOADED;
use quorate_model::{
    Command, CommandError, DatabaseName, Facts, PartitionMap, SettingOwner, SqlError, lookup, setting_values,
};
use std::sync::Arc;

pub const CLUSTER: StatementSpec = StatementSpec {
    words: &["ALTER", "CLUSTER"],
    permission: Permission::ADMIN,
    syntax: "ALTER CLUSTER SET name = value, or RESET name",
    help: "changes a setting of SHOW SETTINGS, or a parameter of PostgreSQL, for the whole cluster. A parameter that needs \
        a restart restarts the secondaries and switches each database over",
    example: "ALTER CLUSTER SET max_connections = 200",
    parse: |cursor| read(cursor, OwnerName::Cluster, &[]),
};

pub const TIER: StatementSpec = StatementSpec {
    words: &["ALTER", "TIER"],
    permission: Permission::ADMIN,
    syntax: "ALTER TIER t SET (name = value, …), or RESET (name, …), or RESET ALL",
    help: "changes a tier that is not built in, and with it every database that has it",
    example: "ALTER TIER small SET (storage = '1GB')",
    parse: |cursor| {
        let name = cursor.name("the name of a tier")?.to_lowercase();
        read(cursor, OwnerName::Tier(name), &[])
    },
};

pub const SERVER: StatementSpec = StatementSpec {
    words: &["ALTER", "SERVER"],
    permission: Permission::ADMIN,
    syntax: "ALTER SERVER s SET name = value, or SET (name = value, …), or RESET name, or RESET (name, …), or RESET ALL; \
        ALTER SERVER s SET BUDGET (name = value, …), or RESET BUDGET [(name, …)]; ALTER SERVER s PASSWORD 'p'",
    help: "changes settings of a logical server, which its databases inherit; RESET ALL: its tier and resource limits; \
        BUDGET: the cpu_max, memory, temp_files, sessions, storage and log_rate that its databases share; PASSWORD: that of its admin login, in all its databases and in later ones",
    example: "ALTER SERVER shop SET allow = '10.0.0.0/8'",
    parse: |cursor| {
        let server = cursor.server("the name of a server")?;
        if cursor.accept("PASSWORD") {
            cursor.require_reach(StatementReach::Data);
            return Ok(Arc::new(SetServerPassword { server, password: Password::read(cursor)? }));
        }
        read(cursor, OwnerName::Server(server), &["PASSWORD"])
    },
};

pub const DATABASE: StatementSpec = StatementSpec {
    words: &["ALTER", "DATABASE"],
    permission: Permission::ADMIN,
    syntax: "ALTER DATABASE s.d SET name = value, or SET (name = value, …), or RESET name, or RESET (name, …), or RESET ALL; \
        ALTER DATABASE s.d REFRESH COLLATION VERSION; ALTER DATABASE s.d EXPIRES AFTER '2 days' | EXPIRES NEVER",
    help: "changes settings and PostgreSQL parameters of a database; RESET ALL: its tier and resource limits; REFRESH COLLATION VERSION: after a \
        REINDEX, records the collations of the primary's node as the database's; EXPIRES: when it is dropped, counted from now",
    example: "ALTER DATABASE shop.app SET pool_mode = 'transaction'",
    parse: |cursor| {
        let name = cursor.database()?;
        if cursor.accept("REFRESH") {
            cursor.require_reach(StatementReach::Data);
            cursor.keyword("COLLATION")?;
            cursor.keyword("VERSION")?;
            return Ok(Arc::new(RefreshCollation(name)));
        }
        if cursor.accept("EXPIRES") {
            cursor.require_reach(StatementReach::Data);
            return Ok(Arc::new(SetExpiry { name, lifetime: read_lifetime(cursor)? }));
        }
        read(cursor, OwnerName::Database(name), &["REFRESH", "EXPIRES"])
    },
};

#[derive(Clone, Debug)]
pub enum OwnerName {
    Cluster,
    Tier(String),
    Server(String),
    Database(DatabaseName),
}

impl OwnerName {
    pub fn find<'m>(&'m self, map: &'m PartitionMap) -> Result<SettingOwner<'m>, SqlError> {
        Ok(match self {
            OwnerName::Cluster => SettingOwner::Cluster,
            OwnerName::Tier(name) => map
                .tier(name)
                .map(|_| SettingOwner::Tier(name))
                .ok_or(CommandError::NoSuchTier(name.clone()))?,
            OwnerName::Server(name) => SettingOwner::Server(&map.servers[&lookup::server(map, name)?]),
            OwnerName::Database(name) => SettingOwner::Database(lookup::database(map, name)?),
        })
    }

    /// With the statement's tag.
    fn scope(&self) -> (SettingScope, &'static str) {
        match self {
            OwnerName::Cluster => (SettingScope::Cluster, "ALTER CLUSTER"),
            OwnerName::Tier(_) => (SettingScope::Tier, "ALTER TIER"),
            OwnerName::Server(_) => (SettingScope::Server, "ALTER SERVER"),
            OwnerName::Database(_) => (SettingScope::Database, "ALTER DATABASE"),
        }
    }
}

/// `others` are the keywords that could stand in the place of `SET`.
fn read(
    cursor: &mut TokenCursor<'_>,
    owner: OwnerName,
    others: &[&str],
) -> Result<SharedStatement, SqlError> {
    let (scope, is_reset) = (owner.scope().0, cursor.accept("RESET"));
    if !is_reset && !cursor.accept("SET") {
        return Err(cursor.unexpected(&[&["SET", "RESET"], others].concat()));
    }
    let is_all = is_reset && scope != SettingScope::Cluster && cursor.accept("ALL");
    let (changes, parameters) = if is_all {
        let limits = scope.settings().filter(|setting| setting.group == SettingGroup::Limits);
        (limits.map(|setting| (setting, None)).collect(), ParameterChanges::new())
    } else if cursor.accept("BUDGET") {
        if scope != SettingScope::Server {
            return Err(SqlError::syntax("only a logical server has a budget")
                .hint("Use ALTER SERVER s SET BUDGET (…)."));
        }
        (read_budget(cursor, is_reset)?, ParameterChanges::new())
    } else {
        read_changes(cursor, scope, is_reset)?
    };
    if changes.len() + parameters.len() > 1 {
        check_combinable(scope, &changes)?;
    }
    Ok(Arc::new(AlterSettings { owner, changes, parameters, is_all }))
}

/// Refuses a setting that cannot share the map's command, since a statement takes effect whole or not at all.
pub fn check_combinable(scope: SettingScope, changes: &SettingChanges) -> Result<(), SqlError> {
    let Some((setting, _)) = changes.iter().find(|(setting, _)| setting.has_own_command(scope)) else {
        return Ok(());
    };
    let hint = format!("Leave it out here, and afterwards run ALTER … SET {} = … alone.", setting.name);
    Err(SqlError::syntax(format!("{} needs an ALTER statement of its own", setting.name)).hint(hint))
}

pub fn check_features(map: &PartitionMap, changes: &SettingChanges) -> Result<(), SqlError> {
    let mut assigned = changes.iter().filter(|(_, value)| value.is_some());
    assigned.try_for_each(|(setting, value)| match value.as_deref() {
        Some("primaries") if **setting == BALANCE => {
            map.require(Some(quorate_model::Feature::Density), "balance = 'primaries'")
        }
        _ => map.require(setting.feature, setting.name),
    })
}

/// The checks that the map cannot make by itself.
pub async fn check_changes(
    session: &StatementContext,
    map: &PartitionMap,
    owner: SettingOwner<'_>,
    changes: &SettingChanges,
    parameters: &ParameterChanges,
) -> Result<(), SqlError> {
    super::parameters::check(session, owner.scope(), parameters, &map.own_parameters(owner)).await?;
    check_features(map, changes)?;
    archive_settings::check_changes(session, map, changes).await?;
    super::geo::check_changes(session, map, owner, changes).await?;
    super::offers::check_changes(session, map, owner, changes).await?;
    super::slots::check_changes(session, map, owner, changes).await
}

/// Settings and parameters, under the names by which they are stored.
pub fn stored(changes: &SettingChanges, parameters: &ParameterChanges) -> Facts {
    setting_values::as_facts(changes).into_iter().chain(parameters::as_facts(parameters)).collect()
}

#[derive(Debug)]
pub struct AlterSettings {
    pub owner: OwnerName,
    pub changes: SettingChanges,
    pub parameters: ParameterChanges,
    /// `RESET ALL`
    pub is_all: bool,
}

impl AdminStatement for AlterSettings {
    fn lifecycle_rule(&self, of_table: LifecycleRule) -> LifecycleRule {
        // Each region has its own settings for backups.
        let is_regional = self.changes.iter().any(|(setting, _)| {
            setting.group == SettingGroup::Backups && setting.has_own_command(SettingScope::Database)
        });
        if is_regional { rules::UNLESS_DROPPED } else { of_table }
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (before, AlterSettings { owner: name, changes, parameters, is_all }) =
            (session.current_map().await?, self);
        let owner = name.find(&before)?;
        check_changes(session, &before, owner, changes, parameters).await?;
        let command = match parameters.is_empty() {
            true => before.change_settings(owner, changes, session.context.now_ms()),
            false => before.change_stored(owner, stored(changes, parameters)),
        };
        session
            .propose(command.ok_or_else(|| SqlError::internal("the cluster map cannot store this setting"))?)
            .await?;

        if let SettingOwner::Server(server) = owner
            && changes.iter().any(|(setting, _)| **setting == SUSPENDED)
        {
            super::revocation::confirm_for_server(session, server.id).await?;
        }
        let after = session.fresh_map().await;
        let is_kept = |setting: &&Setting| {
            *is_all && setting.group != SettingGroup::Limits && before.own_setting(owner, setting).is_some()
        };
        let mut kept =
            Vec::from_iter(owner.scope().settings().filter(is_kept).map(|setting| setting.name.to_owned()));
        kept.extend(before.own_parameters(owner).into_keys().filter(|_| *is_all));
        if !kept.is_empty() {
            session
                .notice(format!("RESET ALL resets the tier and the limits; still set: {}", kept.join(", ")))
                .await;
        }
        let has = |group| changes.iter().any(|(setting, _)| setting.group == group);
        let has_memory = !is_all && changes.iter().any(|(setting, _)| **setting == MEMORY);
        let preloads = [&before, &after].into_iter().any(|map| {
            let allowed = name.find(map).map(|owner| map.allowed_extensions(owner)).unwrap_or_default();
            allowed.iter().any(|extension| PRELOADED.contains(&extension.as_str()))
        });
        let preloads = preloads && changes.iter().any(|(setting, _)| **setting == EXTENSIONS);
        let has_logical = changes.iter().any(|(setting, _)| **setting == quorate_model::settings::LOGICAL);
        if !parameters.is_empty() || has_memory || preloads || has_logical || has(SettingGroup::Postgres) {
            let is_own_command = owner.scope() == SettingScope::Cluster && has(SettingGroup::Postgres);
            let mut retries = after.forget_rollbacks(parameters, has_memory);
            retries.push(Command::SetClusterSettings([new_revision(session.context.now_ms())].into()));
            if !is_own_command {
                session.propose(Command::Batch(retries)).await?;
                session.catch_up().await;
            }
            let progress = if is_own_command { "SHOW CLUSTER" } else { "SHOW PARAMETERS" };
            session
                .notice(format!("the change is applied in the background; {progress} shows what is pending. If it needs a restart, a switchover aborts long transactions"))
                .await;
        }
        // This uses the current map, because `after` lacks the rolled-back parameters that this statement retries.
        unlogged::warn_of_settings(session, owner, &before, &session.context.map()).await;
        if has(SettingGroup::Limits) && !(has_memory && changes.len() == 1) {
            objective::tell_consequences(session, &before, &after, changes).await;
        }
        if let (true, SettingOwner::Server(server)) = (has(SettingGroup::Budget), owner) {
            objective::tell_of_budget(session, &after, server, changes).await;
        }
        if has(SettingGroup::Backups) {
            archive_settings::tell_consequences(session, owner, &before, &after).await;
        }
        for (setting, value) in changes {
            let notice = match () {
                _ if **setting == TLS => "the rule applies to new logins; SHOW SESSIONS tells who has no TLS",
                _ if **setting == FAILOVER && value.as_deref() == Some("suspended") => {
                    "a lost primary is not replaced until you reset the setting failover; quorate status reminds you of that"
                }
                _ if **setting == ADMIN_ALLOW => {
                    "open sessions of the admin port stay, so try a new login now; a node's socket always works"
                }
                _ if **setting == METRICS_AUTH && value.as_deref() == Some("token") => {
                    "scrapes now need a token of CREATE API TOKEN, and https from other machines"
                }
                _ if **setting == COPIES => "databases that exist keep their number of replicas",
                _ if **setting == COPY_RATE => "a replica that is already being built keeps its rate",
                _ if **setting == BALANCE
                    && value.as_deref() != Some("automatic")
                    && !after.fleet.plan.is_empty() =>
                {
                    "the pending plan goes on; CANCEL REBALANCE drops it"
                }
                _ => continue,
            };
            session.notice(notice.to_owned()).await;
        }
        Ok(StatementResult::Done(name.scope().1))
    }
}
