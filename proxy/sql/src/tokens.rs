//! The tokenizer for SQL that is in memory as a whole. It follows PostgreSQL's `scan.l`, like the relay's streaming
//! [lexer](crate::lexer), and never fails: an unclosed token extends to the end of the text.

mod escapes;
mod scan;
mod token;

pub use scan::{is_space, is_word_byte, trim_start};
pub use token::{SqlToken, SqlTokenKind};

use token::Escaping;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlDialect {
    /// PostgreSQL with `standard_conforming_strings = on`.
    Standard,
    /// PostgreSQL with `standard_conforming_strings = off`: a backslash escapes in `'…'` too.
    BackslashEscapes,
    /// The admin language. A word may contain `-`, letters and white space are Unicode's, and a number has only
    /// digits. Strings have no prefix and no continuation, and `$` is a symbol.
    Admin,
}

/// An iterator over the tokens of a text. It skips white space, and by default comments.
#[derive(Clone, Debug)]
pub struct SqlTokens<'a> {
    text: &'a [u8],
    at: usize,
    dialect: SqlDialect,
    keeps_comments: bool,
}

/// Reads a text in the standard dialect.
pub fn tokenize(text: &[u8]) -> SqlTokens<'_> {
    SqlTokens::new(text, SqlDialect::Standard)
}

/// Returns the runs of word bytes, also those in strings and comments. This suits a search that must miss no word at
/// any depth of quoting.
pub fn all_words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| !is_word_byte(*byte)).filter(|word| !word.is_empty())
}

impl<'a> SqlTokens<'a> {
    pub fn new(text: &'a [u8], dialect: SqlDialect) -> SqlTokens<'a> {
        SqlTokens { text, at: 0, dialect, keeps_comments: false }
    }

    pub fn with_comments(self) -> SqlTokens<'a> {
        SqlTokens { keeps_comments: true, ..self }
    }

    /// Continues at this offset, after the caller has read something other than SQL.
    pub fn resume_at(&mut self, at: usize) {
        self.at = at.min(self.text.len());
    }

    fn advance(&mut self) -> Option<SqlToken<'a>> {
        loop {
            let rest = &self.text[self.at..];
            self.at += match self.dialect {
                SqlDialect::Admin => scan::unicode_space_length(rest),
                _ => rest.len() - trim_start(rest).len(),
            };
            let token = self.current()?;
            self.at = token.end();
            if self.keeps_comments || token.kind != SqlTokenKind::Comment {
                return Some(token);
            }
        }
    }

    fn current(&self) -> Option<SqlToken<'a>> {
        use SqlTokenKind::{Comment, Number, Parameter, Symbol, Word};
        let rest = &self.text[self.at..];
        let plain = match self.dialect {
            SqlDialect::BackslashEscapes => Escaping::Backslash,
            SqlDialect::Standard | SqlDialect::Admin => Escaping::Plain,
        };
        Some(match rest {
            [] => return None,
            [b'-', b'-', ..] => self.bare(Comment, scan::line_length(rest)),
            [b'/', b'*', ..] => {
                let length = scan::block_comment_length(rest);
                SqlToken { is_closed: length.is_some(), ..self.bare(Comment, length.unwrap_or(rest.len())) }
            }
            [b'\'', ..] => self.quoted(0, plain),
            [b'"', ..] => self.quoted(0, Escaping::Plain),
            _ if self.dialect == SqlDialect::Admin => match scan::first_char(rest) {
                Some('0'..='9') => self.bare(Number, scan::run_length(rest, |byte| byte.is_ascii_digit())),
                Some(first) if first.is_alphabetic() || first == '_' => {
                    self.bare(Word, scan::admin_word_length(rest))
                }
                other => self.bare(Symbol, other.map_or(1, char::len_utf8)),
            },
            [b'e' | b'E', b'\'', ..] => self.quoted(1, Escaping::Backslash),
            [b'n' | b'N', b'\'', ..] => self.quoted(1, plain),
            [b'b' | b'B' | b'x' | b'X', b'\'', ..] => self.quoted(1, Escaping::Bits),
            [b'u' | b'U', b'&', b'\'' | b'"', ..] => self.quoted(2, Escaping::Unicode(b'\\')),
            [b'$', b'0'..=b'9', ..] => self.bare(Parameter, 1 + scan::alphanumeric_length(&rest[1..])),
            [b'$', ..] => self.dollar_quoted().unwrap_or_else(|| self.bare(Symbol, 1)),
            [b'0'..=b'9', ..] => self.bare(Number, scan::alphanumeric_length(rest)),
            [first, ..] if is_word_byte(*first) => self.bare(Word, scan::run_length(rest, is_word_byte)),
            _ => self.bare(Symbol, 1),
        })
    }

    fn bare(&self, kind: SqlTokenKind, length: usize) -> SqlToken<'a> {
        let raw = &self.text[self.at..self.at + length];
        SqlToken { kind, raw, inner: raw, at: self.at, is_closed: true, escaping: Escaping::Verbatim }
    }

    /// Reads a string or a name whose quote follows `prefix` bytes.
    fn quoted(&self, prefix: usize, escaping: Escaping) -> SqlToken<'a> {
        let quote = self.text[self.at + prefix];
        let kind = if quote == b'"' { SqlTokenKind::QuotedName } else { SqlTokenKind::String };
        let may_continue = kind == SqlTokenKind::String && self.dialect != SqlDialect::Admin;
        let body = &self.text[self.at + prefix + 1..];
        let mut length = 0;
        loop {
            length += scan::part_length(&body[length..], quote, escaping == Escaping::Backslash);
            match may_continue.then(|| scan::continuation_length(&body[length..])).flatten() {
                Some(gap) => length += gap,
                None => break,
            }
        }
        let is_closed = length < body.len();
        let whole = self.bare(kind, prefix + 1 + length + usize::from(is_closed));
        SqlToken { inner: &body[..length], is_closed, escaping, ..whole }
    }

    fn dollar_quoted(&self) -> Option<SqlToken<'a>> {
        let rest = &self.text[self.at..];
        let tag = scan::dollar_tag(rest)?;
        let body = &rest[tag.len()..];
        let end = body.windows(tag.len()).position(|window| window[0] == b'$' && window == tag);
        let whole = self.bare(SqlTokenKind::String, end.map_or(rest.len(), |end| end + 2 * tag.len()));
        Some(SqlToken { inner: &body[..end.unwrap_or(body.len())], is_closed: end.is_some(), ..whole })
    }

    /// Consumes `UESCAPE 'c'` if that follows, and returns the character.
    fn escape_clause(&mut self) -> Option<u8> {
        let mut ahead = SqlTokens { keeps_comments: false, ..self.clone() };
        ahead.advance().filter(|word| word.is("uescape"))?;
        let string = ahead.advance().filter(|string| string.is_string() && string.is_closed)?;
        let [escape] = string.value()?[..] else { return None };
        self.at = ahead.at;
        Some(escape)
    }
}

impl<'a> Iterator for SqlTokens<'a> {
    type Item = SqlToken<'a>;

    fn next(&mut self) -> Option<SqlToken<'a>> {
        let mut token = self.advance()?;
        if matches!(token.escaping, Escaping::Unicode(_))
            && let Some(escape) = self.escape_clause()
        {
            token.escaping = Escaping::Unicode(escape);
            token.raw = &self.text[token.at..self.at];
        }
        Some(token)
    }
}
