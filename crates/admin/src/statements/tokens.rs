//! `CREATE TOKEN`, `SHOW TOKENS` and `DROP TOKEN`: the tokens with which machines join.

use super::StatementSpec;
use crate::language::cursor::{Exposure, TokenCursor};
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, int, text};
use crate::statement::{AdminStatement, SharedStatement, StatementContext};
use crate::timestamp::iso8601;
use quorate_config::token::{DEFAULT_VALIDITY, parse_validity};
use quorate_model::roster::token_id;
use quorate_model::{Command, SqlError};
use std::sync::Arc;
use std::time::Duration;

pub const CREATE: StatementSpec = StatementSpec {
    words: &["CREATE", "TOKEN"],
    permission: Permission::ADMIN,
    syntax: "CREATE TOKEN [VALID '24h' | 'forever'] [USES n]",
    help: "makes a token for `quorate join`, by default for 24 hours and any number of machines",
    example: "CREATE TOKEN VALID '1h' USES 1",
    parse: parse_create,
};

pub const SHOW: StatementSpec = show!(
    "TOKENS",
    ADMIN,
    SHOW_COLUMNS,
    show_tokens,
    "lists the join tokens that have not expired, without their secrets"
);

pub const DROP: StatementSpec = StatementSpec {
    words: &["DROP", "TOKEN"],
    permission: Permission::ADMIN,
    syntax: "DROP TOKEN id",
    help: "revokes a join token, but not the nodes that have joined with it",
    example: "DROP TOKEN t5f03a1c9",
    parse: |cursor| {
        let at = cursor.at();
        let id = cursor.name("the id of a token")?;
        // Somebody may give the token in the place of its id.
        cursor.classify(at, Exposure::IfAccepted);
        Ok(Arc::new(DropToken { id }))
    },
};

const ID: Column = text("id", "The token's id, for `DROP TOKEN`.");
const CREATE_COLUMNS: &[Column] = &[text("token", "The secret token. It cannot be shown again."), ID];
const SHOW_COLUMNS: &[Column] = &[
    ID,
    text("expires", "Its end, in UTC. NULL if it has none."),
    int("uses_left", "Machines that may still join with it. NULL without a limit."),
    text("created_by", "The login that made it, or init."),
];

fn parse_create(cursor: &mut TokenCursor<'_>) -> Result<SharedStatement, SqlError> {
    let valid = match cursor.accept("VALID") {
        true => cursor.public_text("a time in quotes, as in '24h'")?,
        false => DEFAULT_VALIDITY.to_owned(),
    };
    let valid = parse_validity(&valid).map_err(SqlError::invalid_value)?;
    let uses = cursor.accept("USES").then(|| cursor.text_or_number("a number of machines")).transpose()?;
    let uses = uses.map(|uses| {
        let number = uses.parse().ok().filter(|number| *number > 0);
        number.ok_or_else(|| SqlError::invalid_value(format!("USES takes a number from 1 to {}", u32::MAX)))
    });
    Ok(Arc::new(CreateToken { valid, uses: uses.transpose()? }))
}

#[derive(Debug)]
struct CreateToken {
    valid: Option<Duration>,
    uses: Option<u32>,
}

impl AdminStatement for CreateToken {
    fn columns(&self) -> &'static [Column] {
        CREATE_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.current_map().await?;
        let token = session.context.generate_token();
        let id = token_id(&token.hash());
        let command = token.record(self.valid, self.uses, &session.user, session.context.now_ms());
        session.propose(command).await?;
        let rows = vec![vec![token.reveal().into(), id.into()]];
        Ok(StatementResult::Rows { tag: "CREATE TOKEN", columns: CREATE_COLUMNS, rows })
    }
}

async fn show_tokens(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let (map, now_ms) = (session.fresh_map().await, session.context.now_ms());
    let valid = map.roster.tokens.iter().filter(|(_, token)| token.expires_ms.is_none_or(|end| end > now_ms));
    let rows = valid.map(|(hash, token)| {
        let expires = token.expires_ms.map(iso8601);
        vec![token_id(hash).into(), expires.into(), token.uses_left.into(), token.created_by.as_str().into()]
    });
    Ok(rows.collect())
}

#[derive(Debug)]
struct DropToken {
    id: String,
}

impl AdminStatement for DropToken {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.current_map().await?;
        let Some(hash) = map.roster.tokens.keys().find(|hash| token_id(hash) == self.id) else {
            // Not repeated in the message: it may be the secret instead of the id.
            return Err(SqlError::unknown_object("no token has this id").hint("SHOW TOKENS lists them."));
        };
        session.propose(Command::DropToken(*hash)).await?;
        Ok(StatementResult::Done("DROP TOKEN"))
    }
}
