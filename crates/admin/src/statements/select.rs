//! `SELECT` of a constant, which pools and drivers send as a liveness check.

use super::StatementSpec;
use crate::language::cursor::{TokenCursor, not_sql};
use crate::language::lexer::AdminToken;
use crate::result::{Column, ResultValue, StatementResult, int, text};
use crate::statement::{AdminStatement, SharedStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec::for_drivers(&["SELECT"], parse);

fn parse(cursor: &mut TokenCursor<'_>) -> Result<SharedStatement, SqlError> {
    let not_sql = not_sql(cursor.at());
    let chosen = match cursor.peek().map(|l| &l.token) {
        Some(AdminToken::Number(number)) => Select::Value(INT, (*number).into()),
        Some(AdminToken::Text(value)) => Select::Value(TEXT, value.as_str().into()),
        Some(AdminToken::Word(word)) => match word.as_str() {
            "version" => Select::Value(VERSION, format!("Quorate {}", env!("CARGO_PKG_VERSION")).into()),
            "current_database" => Select::Value(DATABASE, crate::identity::DATABASE.into()),
            "current_user" | "session_user" | "user" => Select::User,
            "true" => Select::Value(TEXT, "t".into()),
            _ => return Err(not_sql),
        },
        _ => return Err(not_sql),
    };
    cursor.skip();
    for symbol in ['(', ')'] {
        if cursor.peek().map(|l| &l.token) == Some(&AdminToken::Symbol(symbol)) {
            cursor.skip();
        }
    }
    if cursor.peek().is_some() { Err(not_sql) } else { Ok(Arc::new(chosen)) }
}

const INT: &[Column] = &[int("?column?", "The constant.")];
const TEXT: &[Column] = &[text("?column?", "The constant.")];
const VERSION: &[Column] = &[text("version", "The Quorate version.")];
const DATABASE: &[Column] = &[text("current_database", "The admin database.")];
const USER: &[Column] = &[text("current_user", "The login.")];

#[derive(Debug)]
enum Select {
    Value(&'static [Column], ResultValue),
    User,
}

impl AdminStatement for Select {
    fn columns(&self) -> &'static [Column] {
        match self {
            Select::Value(columns, _) => columns,
            Select::User => USER,
        }
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let value = match self {
            Select::Value(_, value) => value.clone(),
            Select::User => session.user.as_str().into(),
        };
        Ok(StatementResult::Rows { tag: "SELECT", columns: self.columns(), rows: vec![vec![value]] })
    }
}
