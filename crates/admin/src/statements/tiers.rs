//! `CREATE`, `ALTER` and `DROP TIER`: named objectives.

use super::StatementSpec;
use super::objective::{self, SetObjective};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{Command, CommandError, Facts, ObjectiveOwner, SqlError, Term};
use std::sync::Arc;

pub const CREATE: StatementSpec = StatementSpec {
    words: &["CREATE", "TIER"],
    permission: Permission::ADMIN,
    syntax: "CREATE TIER t [LIKE other] [SET (name = value, …)]",
    help: "creates a named objective; LIKE starts from a copy of another tier's values",
    example: "CREATE TIER small LIKE basic SET (storage = '500MB', sessions = 50)",
    parse: |cursor| {
        let name = tier(cursor)?;
        let like = if cursor.accept("LIKE") { Some(tier(cursor)?) } else { None };
        let has_values = cursor.accept("SET") || cursor.is_symbol('(');
        let values = if has_values { objective::values(cursor, false)? } else { Facts::new() };
        Ok(Arc::new(CreateTier { name, like, values }))
    },
};

pub const ALTER: StatementSpec = StatementSpec {
    words: &["ALTER", "TIER"],
    permission: Permission::ADMIN,
    syntax: "ALTER TIER t SET (name = value, …), or RESET (name, …)",
    help: "changes a tier of one's own, and with it every database that has it",
    example: "ALTER TIER small SET (storage = '1GB')",
    parse: |cursor| {
        let owner = ObjectiveOwner::Tier(tier(cursor)?);
        if cursor.accept("RESET") {
            return Ok(Arc::new(SetObjective { owner, changes: objective::resets(cursor, false)? }));
        }
        cursor.keyword("SET")?;
        Ok(Arc::new(SetObjective { owner, changes: objective::values(cursor, false)? }))
    },
};

pub const DROP: StatementSpec = StatementSpec {
    words: &["DROP", "TIER"],
    permission: Permission::ADMIN,
    syntax: "DROP TIER t",
    help: "removes a tier of one's own that nobody has",
    example: "DROP TIER small",
    parse: |cursor| Ok(Arc::new(DropTier(tier(cursor)?))),
};

fn tier(cursor: &mut TokenCursor<'_>) -> Result<String, SqlError> {
    cursor.name("the name of a tier").map(|name| name.to_lowercase())
}

#[derive(Debug)]
struct CreateTier {
    name: String,
    like: Option<String>,
    values: Facts,
}

#[async_trait::async_trait]
impl AdminStatement for CreateTier {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let like = self
            .like
            .as_ref()
            .map(|like| map.tier(like).ok_or_else(|| CommandError::NoSuchTier(like.clone())));
        let like = like.transpose()?.unwrap_or_default();
        let copied = Term::ALL
            .into_iter()
            .filter_map(|term| Some((term.name().to_owned(), like.get(term)?.to_string())));
        let command = Command::CreateTier {
            name: self.name.clone(),
            values: copied.chain(self.values.clone()).collect(),
        };
        session.propose(command).await?;
        Ok(StatementResult::Done("CREATE TIER"))
    }
}

#[derive(Debug)]
struct DropTier(String);

#[async_trait::async_trait]
impl AdminStatement for DropTier {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.propose(Command::DropTier(self.0.clone())).await?;
        Ok(StatementResult::Done("DROP TIER"))
    }
}
