//! Delimited tokens: literals, quoted names and comments.

use super::{Lexer, LexerState, MAX_NAME, TokenSink, continues_number, end_of, find};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quoting {
    /// `'…'`: whether a backslash escapes depends on `standard_conforming_strings`.
    Plain,
    /// `E'…'`.
    Escapes,
    /// `U&'…'`, `B'…'`, `X'…'`.
    Raw,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Slashes {
    any: bool,
    odd: bool,
    /// A non-ASCII byte precedes the run. In some client encodings a character's second byte can be a
    /// backslash.
    doubtful: bool,
}

impl Slashes {
    fn pass(&mut self, part: &[u8]) {
        let others = part.iter().rposition(|b| *b != b'\\').map_or(0, |last| last + 1);
        let slashes = part.len() - others;
        if others > 0 {
            *self = Slashes { any: false, odd: false, doubtful: part[others - 1] >= 0x80 };
        }
        self.any |= slashes > 0;
        self.odd ^= slashes % 2 == 1;
    }
}

impl Lexer {
    pub(super) fn open(&mut self, quoting: Quoting, at: usize, to: &mut impl TokenSink) -> usize {
        let quoting = if self.escapes && quoting == Quoting::Plain { Quoting::Escapes } else { quoting };
        self.place = LexerState::Literal(quoting);
        self.slashes = Slashes::default();
        self.continues = None;
        self.wanted = to.begin_literal(quoting == Quoting::Escapes);
        at
    }

    /// Reads a parameter, the start of a dollar-quoted literal, or a lone `$`. Returns `None` if more input
    /// is needed.
    pub(super) fn at_dollar(
        &mut self,
        text: &[u8],
        at: usize,
        last: bool,
        to: &mut impl TokenSink,
    ) -> Option<usize> {
        let start = at + 1;
        let is_parameter = text.get(start).is_some_and(u8::is_ascii_digit);
        let end = end_of(text, start, continues_number);
        let is_long = end - start > MAX_NAME;
        if end == text.len() && !last && !is_long {
            return None;
        }
        if is_parameter {
            let number = std::str::from_utf8(&text[start..end]).ok().and_then(|digits| digits.parse().ok());
            to.parameter(number.filter(|_| !is_long));
            if end == text.len() && !last {
                self.place = LexerState::RestOfNumber;
            }
            return Some(end);
        }
        if is_long {
            to.unclear();
        } else if text.get(end) == Some(&b'$') {
            self.tag.clear();
            self.tag.extend_from_slice(&text[at..=end]);
            // In some client encodings the tag ends elsewhere.
            if !self.tag.is_ascii() {
                to.unclear();
            }
            self.place = LexerState::Dollar;
            self.wanted = to.begin_literal(false);
            return Some(end + 1);
        }
        to.punctuation(b'$');
        Some(start)
    }

    pub(super) fn rest_of_quoted(&mut self, text: &[u8], mut at: usize, last: bool) -> usize {
        while let Some(quote) = find(text, at, |b| b == b'"') {
            match text.get(quote + 1) {
                None if !last => return quote,
                Some(b'"') => at = quote + 2,
                _ => return self.back(quote + 1),
            }
        }
        text.len()
    }

    pub(super) fn literal(
        &mut self,
        quoting: Quoting,
        text: &[u8],
        mut at: usize,
        last: bool,
        to: &mut impl TokenSink,
    ) -> usize {
        loop {
            let quote = find(text, at, |b| b == b'\'');
            let part = &text[at..quote.unwrap_or(text.len())];
            self.slashes.pass(part);
            if self.wanted && !part.is_empty() {
                to.content(part);
            }
            let Some(quote) = quote else { return text.len() };
            if quote + 1 == text.len() && !last {
                return quote;
            }
            let slashes = std::mem::take(&mut self.slashes);
            match quoting {
                Quoting::Escapes => {
                    if slashes.any && slashes.doubtful {
                        to.unclear();
                    }
                    if slashes.odd {
                        if self.wanted {
                            to.content(b"'");
                        }
                        at = quote + 1;
                        continue;
                    }
                }
                Quoting::Plain => self.ambiguous |= slashes.odd,
                Quoting::Raw => {}
            }
            if text.get(quote + 1) == Some(&b'\'') {
                if self.wanted {
                    to.content(b"'");
                }
                at = quote + 2;
                continue;
            }
            self.continues = Some(quoting);
            return self.back(quote + 1);
        }
    }

    pub(super) fn dollar(
        &mut self,
        text: &[u8],
        mut at: usize,
        last: bool,
        to: &mut impl TokenSink,
    ) -> usize {
        loop {
            let dollar = find(text, at, |b| b == b'$');
            let end = dollar.unwrap_or(text.len());
            if self.wanted && end > at {
                to.content(&text[at..end]);
            }
            if dollar.is_none() {
                return end;
            }
            let rest = &text[end..];
            if rest.starts_with(&self.tag) {
                return self.back(end + self.tag.len());
            }
            if !last && self.tag.starts_with(rest) {
                return end;
            }
            if self.wanted {
                to.content(b"$");
            }
            at = end + 1;
        }
    }

    pub(super) fn block(&mut self, text: &[u8], mut at: usize, last: bool) -> usize {
        while let Some(found) = find(text, at, |b| b == b'*' || b == b'/') {
            match (text[found], text.get(found + 1)) {
                (_, None) if !last => return found,
                (b'/', Some(b'*')) => {
                    self.depth += 1;
                    at = found + 2;
                }
                (b'*', Some(b'/')) => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return self.back(found + 2);
                    }
                    at = found + 2;
                }
                _ => at = found + 1,
            }
        }
        text.len()
    }
}
