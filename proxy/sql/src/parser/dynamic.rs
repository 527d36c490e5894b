//! Dynamic SQL: reconstructs the text of a PL/pgSQL EXECUTE from its literals.

use super::{EffectParser, IncrementalText, TextState};
use crate::catalog::RELATIONS;
use crate::lexer::TokenSink;
use crate::statement::{ParseMode, StatementPart};
use crate::words::{self, WordClass};
use crate::{Catalog, Effects};

/// Placeholder for an unknown identifier. Neither placeholder occurs in UTF-8.
const NAME: u8 = 0xfe;
/// Placeholder for arbitrary text.
const ANY: u8 = 0xff;

/// Effects of an unknown expression. It cannot run LOAD and is assumed not to call `setseed`.
const EXPRESSION: Effects = Effects::UNKNOWN.without(Effects::LIBRARY).without(Effects::RANDOM);

/// An operand of `||`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Missing,
    Literal,
    /// `format(…)`; true until its first argument is read.
    Format(bool),
    Value,
    Name,
    Any,
}

#[derive(Debug)]
pub(super) struct DynamicSql {
    text: IncrementalText,
    part: Part,
    /// Parenthesis depth of the operands.
    depth: u32,
    /// Within a `%` specifier of a format.
    percent: bool,
}

impl DynamicSql {
    pub fn new(manner: ParseMode, depth: u32) -> DynamicSql {
        let text = IncrementalText::new(ParseMode { plpgsql: false, dynamic: true, ..manner });
        DynamicSql { text, part: Part::Missing, depth, percent: false }
    }

    fn end_part(&mut self, catalog: Option<&Catalog>) {
        match std::mem::replace(&mut self.part, Part::Missing) {
            Part::Missing | Part::Literal | Part::Format(false) => {}
            Part::Value => self.text.feed(b" 0 ", catalog),
            Part::Name => self.text.feed(&[NAME], catalog),
            Part::Any | Part::Format(true) => self.text.feed(&[ANY], catalog),
        }
    }

    pub fn finish(mut self, catalog: Option<&Catalog>) -> TextState {
        self.end_part(catalog);
        self.text.finish(catalog)
    }

    pub fn word(&mut self, text: &[u8], depth: u32, cast: bool) {
        let is = |word: &[u8]| text.eq_ignore_ascii_case(word);
        if depth != self.depth {
            if !cast {
                self.invalidate_format();
            }
            return;
        }
        self.part = match self.part {
            Part::Missing if is(b"format") => Part::Format(true),
            Part::Missing if is(b"quote_ident") => Part::Name,
            Part::Missing if is(b"quote_literal") || is(b"quote_nullable") => Part::Value,
            part if cast && part != Part::Missing => part,
            _ => Part::Any,
        };
    }

    pub fn mark(&mut self, byte: u8, depth: u32, catalog: Option<&Catalog>) {
        match byte {
            // `depth` already includes this parenthesis.
            b'(' if self.part == Part::Missing && depth == self.depth + 1 => self.depth += 1,
            b')' if depth + 1 == self.depth => self.depth -= 1,
            b'|' if depth == self.depth => self.end_part(catalog),
            b':' | b'(' | b')' => {}
            _ if depth == self.depth => self.part = Part::Any,
            _ => self.invalidate_format(),
        }
    }

    /// Handles a parameter, a number or a quoted name.
    pub fn other(&mut self, depth: u32) {
        if depth == self.depth {
            self.part = Part::Any;
        } else {
            self.invalidate_format();
        }
    }

    /// Treats a format that is not a plain literal as arbitrary text.
    fn invalidate_format(&mut self) {
        if self.part == Part::Format(true) {
            self.part = Part::Any;
        }
    }

    /// Handles the start of a literal. Returns whether its content is part of the text.
    pub fn begin_literal(&mut self, depth: u32, escapes: bool) -> bool {
        self.percent = false;
        self.text.begin_literal(escapes);
        match self.part {
            Part::Missing if depth == self.depth => self.part = Part::Literal,
            Part::Format(true) if depth == self.depth + 1 => self.part = Part::Format(false),
            _ => return false,
        }
        true
    }

    pub fn content(&mut self, piece: &[u8], catalog: Option<&Catalog>) {
        if self.part == Part::Literal {
            return self.text.feed_literal(piece, catalog);
        }
        let mut rest = piece;
        while !rest.is_empty() {
            if !self.percent {
                let end = rest.iter().position(|b| *b == b'%').unwrap_or(rest.len());
                self.text.feed_literal(&rest[..end], catalog);
                self.percent = end < rest.len();
                rest = rest.get(end + 1..).unwrap_or_default();
                continue;
            }
            let (byte, more) = (rest[0], &rest[1..]);
            rest = more;
            self.percent = false;
            match byte {
                b'I' => self.text.feed(&[NAME], catalog),
                b'L' => self.text.feed(b" 0 ", catalog),
                b's' => self.text.feed(&[ANY], catalog),
                b'%' => self.text.feed(b"%", catalog),
                // A position or a width.
                _ => self.percent = true,
            }
        }
    }
}

/// The syntactic position of the last word of a dynamic text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WordPosition {
    /// After INTO; `relation` is set after any other keyword that precedes a relation.
    into: bool,
    relation: bool,
    /// The relation's name has been read.
    named: bool,
    /// The word contains a placeholder.
    unknown: bool,
}

impl EffectParser<'_> {
    /// Handles a word of a dynamic text.
    pub(super) fn composed_word(&mut self, text: &[u8]) {
        let is = |words: &[&[u8]]| words.iter().any(|w| text.eq_ignore_ascii_case(w));
        let into = is(&[b"into"]);
        if into || is(&[b"from", b"join", b"only", b"update", b"table"]) {
            self.statements.place = WordPosition { into, relation: !into, ..WordPosition::default() };
            return;
        }
        let place = self.statements.place;
        let is_relation = (place.into || place.relation) && !place.named;
        let unknown = text.iter().any(|b| *b >= NAME);
        self.statements.place = if is_relation {
            WordPosition { named: true, unknown, ..place }
        } else {
            WordPosition { unknown, ..WordPosition::default() }
        };
        if !unknown {
            return;
        }
        match self.statements.current.at {
            StatementPart::Start | StatementPart::Explain => self.unclear(),
            StatementPart::Names => {
                self.look_up(RELATIONS, words::hash(RELATIONS), WordClass::Other);
                if !is_relation && text.contains(&ANY) {
                    self.may_be_expression();
                }
            }
            _ => {}
        }
    }

    pub(super) fn composed_mark(&mut self, byte: u8) {
        let place = self.statements.place;
        self.statements.place = match byte {
            b'.' if place.named => WordPosition { named: false, unknown: false, ..place },
            _ => WordPosition::default(),
        };
        // A function of unknown name is called.
        if byte == b'(' && place.unknown && !place.into {
            self.may_be_expression();
        }
    }

    fn may_be_expression(&mut self) {
        self.statements.current.any = self.statements.current.any.with(EXPRESSION);
    }
}
