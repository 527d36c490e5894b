//! Parses a query into statements. The parser is hand-written so that errors have a position and a
//! suggestion. The whole query is parsed before any statement runs.

use crate::admin::error::AdminError;
use crate::admin::language::cursor::Phrase;
use crate::admin::language::lexer::{self, Lexeme, Token};
use crate::admin::statement::Order;
use crate::admin::statements::{ORDERS, Spec, settings};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Statements per query.
pub const MAX_ORDERS: usize = 64;

/// Returns no statements if the query has only white space and comments.
pub fn parse(query: &str) -> Result<Vec<Arc<dyn Order>>, AdminError> {
    let lexemes = lexer::lex(query)?;
    let statements: Vec<&[Lexeme]> =
        lexemes.split(|l| l.token == Token::Symbol(';')).filter(|l| !l.is_empty()).collect();
    if statements.len() > MAX_ORDERS {
        return Err(AdminError::new("54000", format!("a query holds at most {MAX_ORDERS} statements")));
    }
    statements.into_iter().map(|lexemes| parse_one(Phrase::new(lexemes))).collect()
}

fn parse_one(mut cursor: Phrase<'_>) -> Result<Arc<dyn Order>, AdminError> {
    let mut candidates: Vec<&Spec> = ORDERS.iter().collect();
    let mut depth = 0;
    loop {
        if let Some(spec) = candidates.iter().find(|s| s.words.len() == depth) {
            let statement = (spec.parse)(&mut cursor)?;
            cursor.end()?;
            return Ok(statement);
        }
        let word = cursor.peek_word().unwrap_or_default();
        let matching: Vec<&Spec> =
            candidates.iter().copied().filter(|s| s.words[depth].eq_ignore_ascii_case(word)).collect();
        if matching.is_empty() {
            // Drivers also use SHOW, to read settings.
            if depth == 1 && candidates.iter().all(|s| s.words[0] == "SHOW") && settings::is_known(word) {
                return settings::parse(&mut cursor);
            }
            return Err(no_such_order(&cursor, &candidates, depth));
        }
        cursor.skip();
        candidates = matching;
        depth += 1;
    }
}

fn no_such_order(cursor: &Phrase<'_>, candidates: &[&Spec], depth: usize) -> AdminError {
    let mut expected: Vec<&str> =
        candidates.iter().filter(|s| !s.help.is_empty()).map(|s| s.words[depth]).collect();
    let mut seen = BTreeSet::new();
    expected.retain(|word| seen.insert(*word));
    let error = cursor.unexpected(&expected);
    let is_sql = depth == 0 && cursor.peek_word().is_some_and(|w| SQL_WORDS.contains(&w));
    if is_sql {
        return AdminError::not_sql(cursor.at());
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
