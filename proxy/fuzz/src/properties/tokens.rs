//! The tokenizer finds the tokens that the streaming lexer finds under any chunking, and both read a quoted value as
//! one token. The tests of `quorate-sql` include this file.

use quorate_sql::lexer::{Lexer, TokenSink};
use quorate_sql::quote;
use quorate_sql::tokens::{SqlDialect, SqlToken, SqlTokenKind, SqlTokens};

const MAX_NAME: usize = 63;
pub const DIALECTS: [SqlDialect; 2] = [SqlDialect::Standard, SqlDialect::BackslashEscapes];

/// Tokens in the form that the streaming lexer reports. Strings are compared without their quotes, since it decodes
/// only some.
#[derive(Default)]
struct Reported {
    tokens: Vec<(SqlTokenKind, Vec<u8>)>,
    /// The tokens from this index on are not compared.
    unclear_from: Option<usize>,
}

impl TokenSink for Reported {
    fn word(&mut self, word: &[u8]) {
        self.tokens.push((SqlTokenKind::Word, word.to_vec()));
    }

    fn quoted(&mut self, name: &[u8]) {
        self.tokens.push((SqlTokenKind::QuotedName, name.to_vec()));
    }

    fn punctuation(&mut self, byte: u8) {
        self.tokens.push((SqlTokenKind::Symbol, vec![byte]));
    }

    fn parameter(&mut self, _: Option<u16>) {
        self.tokens.push((SqlTokenKind::Parameter, Vec::new()));
    }

    fn number(&mut self) {
        self.tokens.push((SqlTokenKind::Number, Vec::new()));
    }

    fn begin_literal(&mut self, _: bool) -> bool {
        self.tokens.push((SqlTokenKind::String, Vec::new()));
        true
    }

    fn content(&mut self, part: &[u8]) {
        if let Some((_, content)) = self.tokens.last_mut() {
            content.extend(part.iter().filter(|byte| **byte != b'\''));
        }
    }

    fn unclear(&mut self) {
        self.unclear_from.get_or_insert(self.tokens.len());
    }
}

impl Reported {
    fn add(&mut self, token: &SqlToken<'_>, dialect: SqlDialect) {
        let start = |length: usize| &token.inner[..token.inner.len().min(length)];
        match token.kind {
            SqlTokenKind::Word => self.word(start(MAX_NAME)),
            SqlTokenKind::QuotedName if start(MAX_NAME + 1).contains(&b'"') => self.quoted(b"\""),
            SqlTokenKind::QuotedName => self.quoted(start(MAX_NAME)),
            SqlTokenKind::Number => self.number(),
            SqlTokenKind::Parameter => self.parameter(None),
            SqlTokenKind::Symbol => self.punctuation(token.raw[0]),
            SqlTokenKind::Comment => {}
            SqlTokenKind::String => {
                // Two strings in a row are a syntax error, and the streaming lexer takes them for a continuation.
                if token.raw[0] == b'\'' && matches!(self.tokens.last(), Some((SqlTokenKind::String, _))) {
                    self.unclear();
                }
                for part in token.parts() {
                    self.begin_literal(false);
                    self.content(part);
                }
                if token.raw[0].eq_ignore_ascii_case(&b'u') && token.is_closed {
                    let escape_clause = &token.raw["U&''".len() + token.inner.len()..];
                    SqlTokens::new(escape_clause, dialect).for_each(|token| self.add(&token, dialect));
                }
            }
        }
    }
}

/// Whether the streaming lexer finds these tokens. `chunk` chooses a length from 1 to its argument.
pub fn streaming_agrees(
    text: &[u8],
    tokens: &[SqlToken<'_>],
    dialect: SqlDialect,
    chunk: &mut dyn FnMut(usize) -> usize,
) -> bool {
    let mut whole = Reported::default();
    tokens.iter().for_each(|token| whole.add(token, dialect));
    let mut streamed = Reported::default();
    let mut lexer = Lexer::new(dialect == SqlDialect::BackslashEscapes);
    let mut rest = text;
    while !rest.is_empty() {
        let (piece, more) = rest.split_at(chunk(rest.len()));
        lexer.feed(piece, &mut streamed);
        rest = more;
    }
    lexer.finish(b"", &mut streamed);
    let compared = whole.unclear_from.into_iter().chain(streamed.unclear_from).min().unwrap_or(usize::MAX);
    whole.tokens.iter().take(compared).eq(streamed.tokens.iter().take(compared))
}

pub fn check(text: &[u8], chunk: &mut dyn FnMut(usize) -> usize) {
    let value = String::from_utf8_lossy(text);
    for dialect in DIALECTS {
        let tokens = Vec::from_iter(SqlTokens::new(text, dialect));
        assert!(streaming_agrees(text, &tokens, dialect, chunk), "{dialect:?}: {value:?}");
        assert!(tokens.iter().all(|token| token.value().is_some() || !token.is_plain_string()), "{value:?}");

        let mut forms = vec![quote::identifier(&value), quote::literal(&value)];
        forms.extend((dialect == SqlDialect::Standard).then(|| quote::standard_literal(&value)));
        for form in forms {
            let statement = format!("{form};");
            let tokens = Vec::from_iter(SqlTokens::new(statement.as_bytes(), dialect));
            assert_eq!(Vec::from_iter(tokens.iter().filter_map(SqlToken::text)), [&*value, ";"]);
            assert!(streaming_agrees(statement.as_bytes(), &tokens, dialect, chunk), "{dialect:?}: {form:?}");
        }
    }
}
