//! `ALTER DATABASE … SET`: the options of a database.

use super::objective::{self, SetObjective};
use super::refresh_collation::RefreshCollation;
use super::{StatementSpec, backups, option};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::backups::settings::ArchiveOwner;
use quorate_model::{
    Command, Commits, DatabaseName, DatabaseOption, ObjectiveOwner, OutcomeTracking, PoolMode, Reads,
    SqlError, lookup,
};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["ALTER", "DATABASE"],
    permission: Permission::ADMIN,
    syntax: "ALTER DATABASE s.d SET reads = 'lease' | 'confirm', or commits = 'guarded' | 'strict', \
        or outcomes = 'tracked' | 'untracked', or pool_mode = 'session' | 'transaction', or pool_size = 20, \
        or archive = 's3://…' | 'none'; ALTER DATABASE s.d RESET archive; \
        ALTER DATABASE s.d SET (tier = 'basic', name = value, …), or RESET (name, …), or RESET ALL; \
        ALTER DATABASE s.d REFRESH COLLATION VERSION",
    help: "changes an option of a database; reads: the primary returns results while it holds a lease, or \
           after a voter has confirmed its role; commits: guarded relies on PostgreSQL's synchronous \
           commit, strict also checks the quorum's WAL positions; outcomes: whether the new primary is \
           asked about a commit whose reply was lost; pool_mode: whether new sessions have their own \
           server connection or share a pool on their node; pool_size: the connection limit of that pool; \
           archive: like every setting of SHOW ARCHIVE, instead of its server's or the cluster's; \
           SET (…): its objective, over that of its server; \
           REFRESH COLLATION VERSION: after a REINDEX, records the collations of the primary's node as the \
           database's",
    example: "ALTER DATABASE shop.app SET pool_mode = 'transaction'",
    parse: |cursor| {
        let name = cursor.database()?;
        if cursor.accept("REFRESH") {
            cursor.keyword("COLLATION")?;
            cursor.keyword("VERSION")?;
            return Ok(Arc::new(RefreshCollation(name)));
        }
        let owner = ObjectiveOwner::Database { server: name.server.clone(), name: name.database.clone() };
        let archived = || ArchiveOwner::Database { server: name.server.clone(), name: name.database.clone() };
        if cursor.accept("RESET") {
            if let Some(statement) = backups::settings::parse_change(cursor, archived, true)? {
                return Ok(statement);
            }
            return Ok(Arc::new(SetObjective { owner, changes: objective::resets(cursor, true)? }));
        }
        cursor.keyword("SET")?;
        if let Some(statement) = backups::settings::parse_change(cursor, archived, false)? {
            return Ok(statement);
        }
        if objective::is_next(cursor) {
            return Ok(Arc::new(SetObjective { owner, changes: objective::values(cursor, true)? }));
        }
        let option = read(cursor)?;
        Ok(Arc::new(AlterDatabase { name, option }))
    },
};

fn read(cursor: &mut TokenCursor<'_>) -> Result<DatabaseOption, SqlError> {
    if cursor.accept("COMMITS") {
        let named = |value: &str| Commits::named(value).map(DatabaseOption::Commits);
        return option::named(cursor, "commits", "'guarded' or 'strict'", named);
    }
    if cursor.accept("READS") {
        let named = |value: &str| Reads::named(value).map(DatabaseOption::Reads);
        return option::named(cursor, "reads", "'lease' or 'confirm'", named);
    }
    if cursor.accept("OUTCOMES") {
        let named = |value: &str| OutcomeTracking::named(value).map(DatabaseOption::Outcomes);
        return option::named(cursor, "outcomes", "'tracked' or 'untracked'", named);
    }
    if cursor.accept("POOL_MODE") {
        let named = |value: &str| PoolMode::named(value).map(DatabaseOption::PoolMode);
        return option::named(cursor, "pool_mode", "'session' or 'transaction'", named);
    }
    if cursor.accept("POOL_SIZE") {
        let named = |value: &str| value.parse().ok().filter(|n| *n > 0).map(DatabaseOption::PoolSize);
        return option::named(cursor, "pool_size", "a number from 1 to 65535", named);
    }
    Err(cursor.unexpected(
        &[
            &["READS", "COMMITS", "OUTCOMES", "POOL_MODE", "POOL_SIZE"][..],
            &backups::settings::names(),
            &objective::names(true),
        ]
        .concat(),
    ))
}

#[derive(Debug)]
struct AlterDatabase {
    name: DatabaseName,
    option: DatabaseOption,
}

#[async_trait::async_trait]
impl AdminStatement for AlterDatabase {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        lookup::database(&*session.fresh_map().await, &self.name)?;
        let command = Command::SetOption {
            server: self.name.server.clone(),
            name: self.name.database.clone(),
            option: self.option,
        };
        session.propose(command).await?;
        Ok(StatementResult::Done("ALTER DATABASE"))
    }
}
