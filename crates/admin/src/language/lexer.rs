//! Turns the tokens of a query into names, numbers, strings and symbols. Positions count characters from 1, as in
//! PostgreSQL.

use quorate_model::SqlError;
use quorate_sql::tokens::{SqlDialect, SqlToken, SqlTokenKind, SqlTokens};

/// Longest query text the admin port reads, in bytes.
pub const MAX_QUERY_BYTES: usize = 64 * 1024;
const MAX_BOUND_BYTES: usize = 4 * MAX_QUERY_BYTES;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminToken {
    /// An unquoted word, folded to lower case as PostgreSQL does.
    Word(String),
    /// `"a name"`: never a keyword.
    Quoted(String),
    /// `'a text'`
    Text(String),
    Number(u64),
    Symbol(char),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lexeme {
    pub token: AdminToken,
    /// Characters from the start of the query, the first being 1.
    pub at: usize,
    /// The source text, for error messages. Empty for strings, which may be passwords.
    pub raw: String,
    /// The value of a parameter. Its text may stand for a name too, but never for a keyword.
    pub is_bound: bool,
}

/// Replaces `$1`, `$2`, … with these tokens. Each must be used.
pub fn bind(lexemes: Vec<Lexeme>, values: &[AdminToken]) -> Result<Vec<Lexeme>, SqlError> {
    let (mut bound, mut is_used) = (Vec::<Lexeme>::new(), vec![false; values.len()]);
    let mut bytes = 0;
    for lexeme in lexemes {
        let dollar =
            bound.last_mut().filter(|last| last.token == AdminToken::Symbol('$') && last.at + 1 == lexeme.at);
        let (Some(dollar), AdminToken::Number(number)) = (dollar, &lexeme.token) else {
            bound.push(lexeme);
            continue;
        };
        let index = (*number as usize).wrapping_sub(1);
        let missing = || SqlError::syntax(format!("there is no parameter ${number}")).at(dollar.at);
        dollar.token = values.get(index).cloned().ok_or_else(missing)?;
        bytes += if let AdminToken::Text(text) = &dollar.token { text.len() } else { 0 };
        if bytes > MAX_BOUND_BYTES {
            return Err(SqlError::too_large(format!(
                "a statement's parameters have at most {MAX_BOUND_BYTES} bytes, counted at each use"
            )));
        }
        dollar.raw =
            if let AdminToken::Number(value) = dollar.token { value.to_string() } else { String::new() };
        (dollar.is_bound, is_used[index]) = (true, true);
    }
    match is_used.iter().position(|is_used| !is_used) {
        Some(index) => Err(SqlError::syntax(format!("the statement does not use parameter ${}", index + 1))
            .hint("Leave it out, or write it where its value belongs, without quotes.")),
        None => Ok(bound),
    }
}

/// Reads a whole query text; `;` comes out as a symbol.
pub fn lex(query: &str) -> Result<Vec<Lexeme>, SqlError> {
    if query.len() > MAX_QUERY_BYTES {
        return Err(SqlError::too_large(format!("a statement is at most {MAX_QUERY_BYTES} bytes long")));
    }
    let mut lexemes = Vec::new();
    let mut at = 1;
    let mut counted = 0;
    for token in SqlTokens::new(query.as_bytes(), SqlDialect::Admin).with_comments() {
        at += query[counted..token.at].chars().count();
        counted = token.at;
        let raw = if token.is_string() { "" } else { &query[token.at..token.end()] };
        if let Some(token) = convert(&token, raw).map_err(|error| error.at(at))? {
            lexemes.push(Lexeme { token, at, raw: raw.to_owned(), is_bound: false });
        }
    }
    Ok(lexemes)
}

/// Returns `None` for a comment.
fn convert(token: &SqlToken<'_>, raw: &str) -> Result<Option<AdminToken>, SqlError> {
    if !token.is_closed {
        return Err(SqlError::syntax(match token.kind {
            SqlTokenKind::Comment => "unterminated comment",
            SqlTokenKind::QuotedName => "unterminated quoted name",
            _ => "unterminated quoted text",
        }));
    }
    let too_large = |_| SqlError::syntax(format!("number \"{raw}\" is too large"));
    Ok(match token.kind {
        SqlTokenKind::Comment => None,
        SqlTokenKind::Word => Some(AdminToken::Word(raw.to_lowercase())),
        SqlTokenKind::QuotedName => token.text().map(AdminToken::Quoted),
        SqlTokenKind::String => token.text().map(AdminToken::Text),
        SqlTokenKind::Number => Some(AdminToken::Number(raw.parse().map_err(too_large)?)),
        SqlTokenKind::Symbol | SqlTokenKind::Parameter => raw.chars().next().map(AdminToken::Symbol),
    })
}

/// Runs `parse` on the query. In release 0.9 a carriage return did not end a comment, so a query that parses only in
/// that way is still accepted.
pub fn with_either_line_end<T>(
    query: &str,
    parse: impl Fn(&str) -> Result<T, SqlError>,
) -> Result<T, SqlError> {
    parse(query).or_else(|error| {
        if query.len() > MAX_QUERY_BYTES || !query.contains('\r') {
            return Err(error);
        }
        let mut joined = query.to_owned();
        let mut tokens = SqlTokens::new(query.as_bytes(), SqlDialect::Admin).with_comments();
        while let Some(comment) = tokens.find(|token| token.raw.starts_with(b"--")) {
            let end = query[comment.at..].find('\n').map_or(query.len(), |length| comment.at + length);
            joined.replace_range(comment.at..end, &query[comment.at..end].replace('\r', " "));
            tokens.resume_at(end);
        }
        parse(&joined).map_err(|_| error)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn tokens(query: &str) -> Vec<AdminToken> {
        lex(query).unwrap().into_iter().map(|l| l.token).collect()
    }

    #[test]
    fn reads_names_texts_and_comments() {
        let word = |w: &str| AdminToken::Word(w.to_owned());
        assert_eq!(
            tokens("Create /* a /* nested */ one */ DATABASE my-shop.\"App\"; -- done"),
            [
                word("create"),
                word("database"),
                word("my-shop"),
                AdminToken::Symbol('.'),
                AdminToken::Quoted("App".to_owned()),
                AdminToken::Symbol(';'),
            ]
        );
        assert_eq!(tokens("'it''s' 42"), [AdminToken::Text("it's".to_owned()), AdminToken::Number(42)]);
        assert_eq!(tokens("a--b"), [word("a")]);
    }

    #[test]
    fn errors_have_a_position() {
        for (query, at) in [("SHOW 'x", "6"), ("é /* x", "3"), ("99999999999999999999999", "1")] {
            let error = lex(query).unwrap_err();
            assert_eq!(error.code, "42601", "{query}");
            assert_eq!(error.position.map(|p| p.to_string()).as_deref(), Some(at), "{query}");
        }
    }

    #[test]
    fn a_carriage_return_ends_a_comment_unless_the_query_then_fails() {
        let count = |query| with_either_line_end(query, lex).unwrap().len();
        assert_eq!(count("a -- note\rb"), 2);
        assert_eq!(count("a -- note\rit's long\nb"), 2);
    }

    #[test]
    fn the_forms_that_postgresql_reads_otherwise_keep_their_meaning() {
        for (query, same) in [
            ("Ä\u{a0}b\u{3000}c\x0bd", "ä b c d"),
            ("n-1 2nd-e'a\\'", "n-1 2 nd-e 'a\\'"),
            ("x'a'\n'b'", "x 'a' 'b'"),
            ("$$ $1a u&\"b\" c…", "$ $ $ 1 a u & \"b\" c …"),
        ] {
            assert_eq!(tokens(query), tokens(same));
            assert_eq!(tokens(query).len(), same.split(' ').count(), "{query}");
        }
    }
}
