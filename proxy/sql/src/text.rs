//! Entry points that analyse a complete or a streamed text.

use super::lexer::Lexer;
use super::parser::{EffectParser, IncrementalText, TextState};
use super::statement::ParseMode;
use super::{Catalog, TextAnalysis};
use std::sync::Arc;

/// Analyses one or more statements. Without a catalog, any name or operator may have any effect.
pub fn analyse(text: &[u8], catalog: Option<&Catalog>) -> TextAnalysis {
    analyse_as(text, catalog, ParseMode::default()).reading.of_session()
}

/// Like [`analyse`], when `standard_conforming_strings` is known to be on.
pub fn analyse_standard(text: &[u8], catalog: Option<&Catalog>) -> TextAnalysis {
    parse(text, catalog, ParseMode::default()).reading.of_session()
}

/// Parses with `standard_conforming_strings` on, and again with it off if that makes a difference.
#[inline]
pub(super) fn analyse_as(text: &[u8], catalog: Option<&Catalog>, mode: ParseMode) -> TextState {
    let mut state = parse(text, catalog, ParseMode { escapes: false, ..mode });
    if state.ambiguous {
        state.merge(parse(text, catalog, ParseMode { escapes: true, ..mode }));
    }
    state
}

#[inline]
fn parse(text: &[u8], catalog: Option<&Catalog>, mode: ParseMode) -> TextState {
    let (mut lexer, mut state) = (Lexer::new(mode.escapes), TextState::new(mode));
    let mut parser = EffectParser::new(&mut state, catalog);
    lexer.finish(text, &mut parser);
    parser.end_statement();
    state.ambiguous |= lexer.ambiguous;
    state
}

/// Like [`analyse`] for a text that arrives in pieces, without buffering it.
#[derive(Debug)]
pub struct StreamingAnalyser {
    catalog: Option<Arc<Catalog>>,
    /// One parse with `standard_conforming_strings` on and one with it off, since the text cannot be read
    /// twice.
    parses: [IncrementalText; 2],
}

impl StreamingAnalyser {
    pub fn new(catalog: Option<Arc<Catalog>>) -> StreamingAnalyser {
        let way = |escapes| IncrementalText::new(ParseMode { escapes, ..ParseMode::default() });
        StreamingAnalyser { catalog, parses: [way(false), way(true)] }
    }

    pub fn feed(&mut self, piece: &[u8]) {
        self.parses.iter_mut().for_each(|way| way.feed(piece, self.catalog.as_deref()));
    }

    pub fn finish(self) -> TextAnalysis {
        let [mut usual, other] = self.parses.map(|way| way.finish(self.catalog.as_deref()));
        if usual.ambiguous {
            usual.merge(other);
        }
        usual.reading.of_session()
    }
}
