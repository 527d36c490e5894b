//! Entry points that analyse a complete or a streamed text.

use super::lexer::Lexer;
use super::reader::Reader;
use super::statement::{Manner, Statements};
use super::{Catalog, Effects, Reading};
use std::sync::Arc;

/// Analyses one or more statements. Without a catalog, any name or operator may have any effect.
pub fn read(text: &[u8], catalog: Option<&Catalog>) -> Reading {
    let (mut lexer, mut statements) = (Lexer::new(false), Statements::default());
    let mut reader = Reader::new(&mut statements, catalog);
    lexer.finish(text, &mut reader);
    reader.end_statement();
    if lexer.ambiguous || statements.ambiguous {
        return read_as(text, catalog, Manner::default()).reading;
    }
    statements.reading
}

/// Like [`analyse`], when `standard_conforming_strings` is known to be on.
pub fn read_standard(text: &[u8], catalog: Option<&Catalog>) -> Reading {
    let (mut lexer, mut statements) = (Lexer::new(false), Statements::default());
    let mut reader = Reader::new(&mut statements, catalog);
    lexer.finish(text, &mut reader);
    reader.end_statement();
    statements.reading
}

pub(super) fn read_as(text: &[u8], catalog: Option<&Catalog>, manner: Manner) -> Statements {
    let read = |escapes| {
        let (mut lexer, mut statements) =
            (Lexer::new(escapes), Statements::new(Manner { escapes, ..manner }));
        let mut reader = Reader::new(&mut statements, catalog);
        lexer.finish(text, &mut reader);
        reader.end_statement();
        statements.ambiguous |= lexer.ambiguous;
        statements
    };
    let mut usual = read(false);
    if usual.ambiguous {
        usual.take(read(true));
    }
    usual
}

/// A text that is fed in pieces, because it is streamed or nested in a literal.
#[derive(Debug)]
pub(super) struct Inner {
    lexer: Lexer,
    statements: Statements,
    /// Backslashes escape in the enclosing literal; `escaped` is set right after one.
    escapes: bool,
    escaped: bool,
}

impl Inner {
    pub fn new(manner: Manner) -> Inner {
        let (lexer, statements) = (Lexer::new(manner.escapes), Statements::new(manner));
        Inner { lexer, statements, escapes: false, escaped: false }
    }

    pub fn feed(&mut self, piece: &[u8], catalog: Option<&Catalog>) {
        self.lexer.feed(piece, &mut Reader::new(&mut self.statements, catalog));
    }

    /// Starts a literal whose content is part of this text.
    pub fn begin_literal(&mut self, escapes: bool) {
        (self.escapes, self.escaped) = (escapes, false);
    }

    pub fn feed_literal(&mut self, piece: &[u8], catalog: Option<&Catalog>) {
        if !self.escapes {
            return self.feed(piece, catalog);
        }
        for mut part in piece.split_inclusive(|b| *b == b'\\') {
            if self.escaped
                && let Some((byte, rest)) = part.split_first()
            {
                self.escaped = false;
                match byte {
                    b'n' | b't' | b'r' | b'b' | b'f' => self.feed(b" ", catalog),
                    b'\\' | b'\'' | b'"' => self.feed(&[*byte], catalog),
                    // A numeric escape.
                    _ => self.statements.reading.effects = Effects::UNKNOWN,
                }
                part = rest;
            }
            if let Some(before) = part.strip_suffix(b"\\") {
                self.escaped = true;
                part = before;
            }
            self.feed(part, catalog);
        }
    }

    pub fn finish(mut self, catalog: Option<&Catalog>) -> Statements {
        let mut reader = Reader::new(&mut self.statements, catalog);
        self.lexer.finish(b"", &mut reader);
        reader.end_statement();
        self.statements.ambiguous |= self.lexer.ambiguous;
        self.statements
    }
}

/// Like [`analyse`] for a text that arrives in pieces, without buffering it.
#[derive(Debug)]
pub struct TextReader {
    catalog: Option<Arc<Catalog>>,
    /// One parse with `standard_conforming_strings` on and one with it off, since the text cannot be read
    /// twice.
    ways: [Inner; 2],
}

impl TextReader {
    pub fn new(catalog: Option<Arc<Catalog>>) -> TextReader {
        let way = |escapes| Inner::new(Manner { escapes, ..Manner::default() });
        TextReader { catalog, ways: [way(false), way(true)] }
    }

    pub fn feed(&mut self, piece: &[u8]) {
        self.ways.iter_mut().for_each(|way| way.feed(piece, self.catalog.as_deref()));
    }

    pub fn finish(self) -> Reading {
        let [mut usual, other] = self.ways.map(|way| way.finish(self.catalog.as_deref()));
        if usual.ambiguous {
            usual.take(other);
        }
        usual.reading
    }
}
