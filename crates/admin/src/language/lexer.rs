//! Splits a query into names, numbers, strings and symbols, skipping SQL comments. Positions count characters
//! from 1, as in PostgreSQL.

use quorate_model::SqlError;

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
    let chars: Vec<char> = query.chars().collect();
    let mut lexer = Lexer { chars: &chars, next: 0 };
    let mut lexemes = Vec::new();
    while lexer.skip_blanks()? {
        lexemes.push(lexer.lexeme()?);
    }
    Ok(lexemes)
}

struct Lexer<'a> {
    chars: &'a [char],
    next: usize,
}

impl Lexer<'_> {
    fn peek(&self, ahead: usize) -> Option<char> {
        self.chars.get(self.next + ahead).copied()
    }

    /// Skips white space and comments; false at the end.
    fn skip_blanks(&mut self) -> Result<bool, SqlError> {
        loop {
            match (self.peek(0), self.peek(1)) {
                (None, _) => return Ok(false),
                (Some(c), _) if c.is_whitespace() => self.next += 1,
                (Some('-'), Some('-')) => {
                    while self.peek(0).is_some_and(|c| c != '\n') {
                        self.next += 1;
                    }
                }
                (Some('/'), Some('*')) => self.skip_block_comment()?,
                _ => return Ok(true),
            }
        }
    }

    /// Block comments nest, as in PostgreSQL.
    fn skip_block_comment(&mut self) -> Result<(), SqlError> {
        let start = self.next + 1;
        let mut depth = 0usize;
        loop {
            match (self.peek(0), self.peek(1)) {
                (Some('/'), Some('*')) => {
                    depth += 1;
                    self.next += 2;
                }
                (Some('*'), Some('/')) => {
                    depth -= 1;
                    self.next += 2;
                    if depth == 0 {
                        return Ok(());
                    }
                }
                (Some(_), _) => self.next += 1,
                (None, _) => return Err(SqlError::syntax("unterminated comment").at(start)),
            }
        }
    }

    fn lexeme(&mut self) -> Result<Lexeme, SqlError> {
        let start = self.next;
        let token = match self.chars[start] {
            '\'' => AdminToken::Text(self.quoted('\'', "unterminated quoted text")?),
            '"' => AdminToken::Quoted(self.quoted('"', "unterminated quoted name")?),
            c if c.is_ascii_digit() => self.number()?,
            c if c.is_alphabetic() || c == '_' => self.word(),
            c => {
                self.next += 1;
                AdminToken::Symbol(c)
            }
        };
        let raw = match token {
            AdminToken::Text(_) => String::new(),
            _ => self.chars[start..self.next].iter().collect(),
        };
        Ok(Lexeme { token, at: start + 1, raw, is_bound: false })
    }

    fn quoted(&mut self, quote: char, unterminated: &str) -> Result<String, SqlError> {
        let start = self.next + 1;
        let mut text = String::new();
        self.next += 1;
        loop {
            match (self.peek(0), self.peek(1)) {
                (Some(c), Some(d)) if c == quote && d == quote => {
                    text.push(quote);
                    self.next += 2;
                }
                (Some(c), _) if c == quote => {
                    self.next += 1;
                    return Ok(text);
                }
                (Some(c), _) => {
                    text.push(c);
                    self.next += 1;
                }
                (None, _) => return Err(SqlError::syntax(unterminated).at(start)),
            }
        }
    }

    fn number(&mut self) -> Result<AdminToken, SqlError> {
        let start = self.next;
        while self.peek(0).is_some_and(|c| c.is_ascii_digit()) {
            self.next += 1;
        }
        let digits: String = self.chars[start..self.next].iter().collect();
        digits
            .parse()
            .map(AdminToken::Number)
            .map_err(|_| SqlError::syntax(format!("number \"{digits}\" is too large")).at(start + 1))
    }

    /// Names of servers and databases may hold `-`, which means nothing else here; two of them begin a comment.
    fn word(&mut self) -> AdminToken {
        let start = self.next;
        while let Some(c) = self.peek(0) {
            let joins = c == '-' && self.peek(1).is_some_and(|d| d.is_alphanumeric() || d == '_');
            if !(c.is_alphanumeric() || c == '_' || c == '$' || joins) {
                break;
            }
            self.next += 1;
        }
        let word: String = self.chars[start..self.next].iter().collect();
        AdminToken::Word(word.to_lowercase())
    }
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
}
