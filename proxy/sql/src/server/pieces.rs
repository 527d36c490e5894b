//! The tokens of a text with their places, and a cursor over those of one statement.

use crate::guard::{GuardToken, GuardTokens};
use std::ops::Range;

/// PostgreSQL truncates names to this length.
const MAX_NAME: usize = 63;

#[derive(Clone, Copy, Debug)]
pub struct Piece<'a> {
    pub token: GuardToken<'a>,
    /// With its quotes.
    pub raw: &'a [u8],
    pub at: usize,
}

pub fn pieces(text: &[u8]) -> impl Iterator<Item = Piece<'_>> {
    let mut tokens = GuardTokens::of(text);
    std::iter::from_fn(move || {
        tokens.skip_space();
        let at = text.len() - tokens.left();
        let token = tokens.next()?;
        Some(Piece { token, raw: &text[at..text.len() - tokens.left()], at })
    })
}

pub fn span(pieces: &[Piece<'_>]) -> Range<usize> {
    pieces.first().zip(pieces.last()).map_or(0..0, |(first, last)| first.at..last.at + last.raw.len())
}

impl Piece<'_> {
    /// Whether it is one of these keywords or symbols, which `|` separates.
    pub fn is(&self, words: &str) -> bool {
        words.split('|').any(|word| self.raw.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// As PostgreSQL stores it.
    pub fn name(&self) -> Option<String> {
        let GuardToken::Word(word) = self.token else { return None };
        let word = String::from_utf8_lossy(word);
        let name =
            if self.raw.starts_with(b"\"") { word.replace("\"\"", "\"") } else { word.to_ascii_lowercase() };
        (0..=MAX_NAME).rev().find_map(|end| name.get(..end)).map(str::to_owned)
    }
}

#[derive(Clone, Copy)]
pub struct PieceCursor<'p, 'a>(pub &'p [Piece<'a>]);

impl<'a> PieceCursor<'_, 'a> {
    /// Takes these words, which spaces separate, if all of them follow.
    pub fn accept(&mut self, words: &str) -> bool {
        let mut rest = self.0.iter();
        let follow = words.split(' ').all(|word| rest.next().is_some_and(|piece| piece.is(word)));
        if follow {
            self.0 = rest.as_slice();
        }
        follow
    }

    pub fn take(&mut self) -> Option<Piece<'a>> {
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
        let number = self.0.iter().take_while(|piece| matches!(piece.raw, [b'-' | b'0'..=b'9'])).count();
        if number > 0 {
            return Some(
                (0..number).filter_map(|_| self.take()).map(|piece| char::from(piece.raw[0])).collect(),
            );
        }
        let GuardToken::Literal(text) = self.0.first()?.token else { return self.name() };
        let text = String::from_utf8_lossy(text);
        self.take().map(
            |piece| if piece.raw.starts_with(b"$") { text.into_owned() } else { text.replace("''", "'") },
        )
    }

    pub fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }
}

/// Without comments and dollar quotes, which the daemon's function for roles does not read.
pub fn plain_text(statement: &[Piece<'_>]) -> Vec<u8> {
    let (mut out, mut end) = (Vec::new(), span(statement).start);
    for piece in statement {
        out.extend((piece.at > end).then_some(b' '));
        match piece.token {
            GuardToken::Literal(body) if piece.raw.starts_with(b"$") => {
                let parts = Vec::from_iter(body.split(|byte| *byte == b'\''));
                out.extend([b"'", &parts.join(&b"''"[..])[..], b"'"].concat());
            }
            _ => out.extend(piece.raw),
        }
        end = piece.at + piece.raw.len();
    }
    out
}
