//! Entry points that analyse a complete or a streamed text.

use super::lexer::Lexer;
use super::parser::{Inner, Reader, Statements};
use super::statement::Manner;
use super::{Catalog, Reading};
use std::sync::Arc;

/// Analyses one or more statements. Without a catalog, any name or operator may have any effect.
pub fn read(text: &[u8], catalog: Option<&Catalog>) -> Reading {
    read_as(text, catalog, Manner::default()).reading
}

/// Like [`analyse`], when `standard_conforming_strings` is known to be on.
pub fn read_standard(text: &[u8], catalog: Option<&Catalog>) -> Reading {
    parse(text, catalog, Manner::default()).reading
}

/// Parses with `standard_conforming_strings` on, and again with it off if that makes a difference.
#[inline]
pub(super) fn read_as(text: &[u8], catalog: Option<&Catalog>, mode: Manner) -> Statements {
    let mut state = parse(text, catalog, Manner { escapes: false, ..mode });
    if state.ambiguous {
        state.take(parse(text, catalog, Manner { escapes: true, ..mode }));
    }
    state
}

#[inline]
fn parse(text: &[u8], catalog: Option<&Catalog>, mode: Manner) -> Statements {
    let (mut lexer, mut state) = (Lexer::new(mode.escapes), Statements::new(mode));
    let mut parser = Reader::new(&mut state, catalog);
    lexer.finish(text, &mut parser);
    parser.end_statement();
    state.ambiguous |= lexer.ambiguous;
    state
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
