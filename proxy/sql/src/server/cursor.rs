//! A cursor over the tokens of one statement.

use crate::quote;
use crate::tokens::SqlToken;
use std::ops::Range;

pub fn span(tokens: &[SqlToken<'_>]) -> Range<usize> {
    tokens.first().zip(tokens.last()).map_or(0..0, |(first, last)| first.at..last.end())
}

#[derive(Clone, Copy)]
pub struct SqlCursor<'p, 'a>(pub &'p [SqlToken<'a>]);

impl<'a> SqlCursor<'_, 'a> {
    /// Takes these words, which spaces separate, if all of them follow.
    pub fn accept(&mut self, words: &str) -> bool {
        let mut rest = self.0.iter();
        let follow = words.split(' ').all(|word| rest.next().is_some_and(|token| token.is(word)));
        if follow {
            self.0 = rest.as_slice();
        }
        follow
    }

    pub fn take(&mut self) -> Option<SqlToken<'a>> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    pub fn name(&mut self) -> Option<String> {
        let name = self.0.first()?.name()?;
        self.take().map(|_| name)
    }

    /// A word, a literal without escapes, or a whole number.
    pub fn value(&mut self) -> Option<String> {
        if self.0.first()?.is_plain_string() {
            return self.take()?.text();
        }
        if self.accept("-") {
            return Some(format!("-{}", self.digits()?));
        }
        self.digits().or_else(|| self.name())
    }

    /// Takes a number that has only decimal digits.
    pub fn digits(&mut self) -> Option<String> {
        self.0.first().filter(|token| token.raw.iter().all(u8::is_ascii_digit))?;
        self.take()?.text()
    }

    pub fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }
}

/// Writes the statement without comments and dollar quotes, which the daemon's function for roles does not read.
pub fn plain_text(statement: &[SqlToken<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut end = span(statement).start;
    for token in statement {
        out.extend((token.at > end).then_some(b' '));
        match token.dollar_tag() {
            Some(_) if token.inner.contains(&b'\\') => quote::push_literal(&mut out, token.inner),
            Some(_) => quote::push_standard_literal(&mut out, token.inner),
            None => out.extend(token.raw),
        }
        end = token.end();
    }
    out
}
