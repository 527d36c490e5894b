//! Parses a query into statements. The parser is hand-written so that errors have a position and a
//! suggestion. The whole query is parsed before any statement runs.

use crate::language::cursor::{TokenCursor, not_sql};
use crate::language::lexer::{self, AdminToken, Lexeme};
use crate::permission::{Permission, recorded_text};
use crate::statement::AdminStatement;
use crate::statements::{PGBOUNCER_STATEMENTS, STATEMENTS, StatementSpec, settings};
use quorate_model::SqlError;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

/// Statements per query.
pub const MAX_STATEMENTS: usize = 64;

#[derive(Clone, Debug)]
pub struct ParsedStatement {
    statement: Arc<dyn AdminStatement>,
    pub permission: Permission,
    /// As it is recorded.
    pub text: String,
}

impl Deref for ParsedStatement {
    type Target = dyn AdminStatement;

    fn deref(&self) -> &Self::Target {
        self.statement.as_ref()
    }
}

/// Returns no statements if the query has only white space and comments.
pub fn parse(query: &str) -> Result<Vec<ParsedStatement>, SqlError> {
    parse_in(STATEMENTS, query)
}

/// Like [`parse`], by another table of statements.
pub fn parse_in(table: &[StatementSpec], query: &str) -> Result<Vec<ParsedStatement>, SqlError> {
    let lexemes = lexer::lex(query)?;
    let statements: Vec<&[Lexeme]> =
        lexemes.split(|l| l.token == AdminToken::Symbol(';')).filter(|l| !l.is_empty()).collect();
    if statements.len() > MAX_STATEMENTS {
        return Err(SqlError::too_large(format!("a query holds at most {MAX_STATEMENTS} statements")));
    }
    let parsed = |lexemes| {
        let statement = parse_one(table, TokenCursor::new(lexemes)).map_err(|error| {
            match parse_one(PGBOUNCER_STATEMENTS, TokenCursor::new(lexemes)) {
                Ok(_) => error.hint("That is a statement of the database pgbouncer, on this same port."),
                Err(_) => error,
            }
        })?;
        Ok(ParsedStatement { statement, permission: Permission::of(lexemes), text: recorded_text(lexemes) })
    };
    statements.into_iter().map(parsed).collect()
}

fn parse_one(
    table: &[StatementSpec],
    mut cursor: TokenCursor<'_>,
) -> Result<Arc<dyn AdminStatement>, SqlError> {
    let mut candidates: Vec<&StatementSpec> = table.iter().collect();
    let mut depth = 0;
    loop {
        if let Some(spec) = candidates.iter().find(|s| s.words.len() == depth) {
            let statement = (spec.parse)(&mut cursor)?;
            cursor.end()?;
            return Ok(statement);
        }
        let word = cursor.peek_word().unwrap_or_default();
        let matching: Vec<&StatementSpec> =
            candidates.iter().copied().filter(|s| s.words[depth].eq_ignore_ascii_case(word)).collect();
        if matching.is_empty() {
            // Drivers also use SHOW, to read settings.
            if depth == 1 && candidates.iter().all(|s| s.words[0] == "SHOW") && settings::is_known(word) {
                return settings::parse(&mut cursor);
            }
            return Err(unknown_statement(&cursor, &candidates, depth));
        }
        cursor.skip();
        candidates = matching;
        depth += 1;
    }
}

fn unknown_statement(cursor: &TokenCursor<'_>, candidates: &[&StatementSpec], depth: usize) -> SqlError {
    let mut expected: Vec<&str> =
        candidates.iter().filter(|s| !s.help.is_empty()).map(|s| s.words[depth]).collect();
    let mut seen = BTreeSet::new();
    expected.retain(|word| seen.insert(*word));
    let error = cursor.unexpected(&expected);
    let is_sql = depth == 0 && cursor.peek_word().is_some_and(|w| SQL_WORDS.contains(&w));
    if is_sql {
        return not_sql(cursor.at());
    }
    error
}

/// First keywords of SQL that was probably meant for the client port.
const SQL_WORDS: [&str; 14] = [
    "insert", "update", "delete", "copy", "alter", "grant", "revoke", "with", "table", "truncate", "vacuum",
    "explain", "values", "analyze",
];

#[cfg(test)]
mod tests;
