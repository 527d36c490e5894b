//! A streaming parser that splits tokens into statements and collects their effects.

mod commands;
mod dynamic;
mod plpgsql;
mod set_config;

use super::effects::add;
use super::lexer::{Lexer, Tokens};
use super::statement::{At, Manner, Mention, Statement};
use super::words::{self, Word};
use super::{Catalog, Effects, Reading, settings};
use dynamic::{Composed, Place};
use set_config::{Argument, Call};

/// The parser's state for one text. It is recursive, because DO and EXECUTE nest texts.
#[derive(Debug, Default)]
pub(super) struct Statements {
    pub reading: Reading,
    now: Statement,
    manner: Manner,
    place: Place,
    /// Within the declarations of a block.
    declares: bool,
    /// The text or a nested one depends on `standard_conforming_strings`.
    pub ambiguous: bool,
    head: Vec<u8>,
    calls: Vec<Call>,
    /// Names in the current statement that change settings or are unresolved.
    named: Vec<Box<[u8]>>,
    /// Unresolved names, collected while a catalog is built.
    pub mentions: Vec<Mention>,
    /// The text that DO executes.
    inner: Option<Box<Inner>>,
    /// The text that EXECUTE composes.
    composed: Option<Box<Composed>>,
}

impl Statements {
    pub fn new(manner: Manner) -> Statements {
        Statements { manner, ..Statements::default() }
    }

    /// Adds the results of a nested text.
    pub fn take(&mut self, inner: Statements) {
        self.reading.join(inner.reading);
        self.ambiguous |= inner.ambiguous;
        inner.mentions.into_iter().for_each(|mention| add(&mut self.mentions, mention));
    }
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
    fn begin_literal(&mut self, escapes: bool) {
        (self.escapes, self.escaped) = (escapes, false);
    }

    fn feed_literal(&mut self, piece: &[u8], catalog: Option<&Catalog>) {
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

/// Applies tokens to a [`TextState`].
pub(super) struct Reader<'a> {
    statements: &'a mut Statements,
    catalog: Option<&'a Catalog>,
    /// Enables the fast path: the text is plain SQL and the catalog is known.
    plain: bool,
}

impl<'a> Reader<'a> {
    pub fn new(statements: &'a mut Statements, catalog: Option<&'a Catalog>) -> Reader<'a> {
        let plain = catalog.is_some() && !statements.manner.block && !statements.manner.composed;
        Reader { statements, catalog, plain }
    }

    /// Whether the next token needs only a name lookup.
    fn reads_names_only(&self) -> bool {
        self.plain && self.statements.now.at == At::Names && !self.statements.is_calling()
    }

    /// Adds the effects of a word or quoted name.
    fn look_up(&mut self, name: &[u8], hash: u32, word: Word) {
        let now = &mut self.statements.now;
        match word {
            Word::Function(effects) => now.any = now.any.with(effects),
            Word::PgSettings => now.update = now.update.with(Effects::ANY_SETTING),
            _ => {}
        }
        if name.len() >= 7 && name[2] == b'_' && name[..7].eq_ignore_ascii_case(b"pg_temp") {
            now.any = now.any.with(Effects::TEMPORARY);
            now.temporary = true;
        }
        let Some(catalog) = self.catalog else { return };
        if !catalog.foreign.is_none() && !name.is_ascii() {
            now.any = now.any.with(catalog.foreign);
        }
        let Some(uses) = catalog.find(name, hash) else { return };
        now.any = now.any.with(uses.any);
        now.insert = now.insert.with(uses.insert);
        now.update = now.update.with(uses.update);
        if uses.leads || !uses.settings.is_empty() || !uses.placeholders.is_empty() {
            add(&mut self.statements.named, name.to_ascii_lowercase().into());
        }
    }

    /// Passes a token to the enclosing `set_config` call, if any.
    fn argue(&mut self, argument: Argument) {
        if self.statements.is_calling() {
            self.statements.argue(argument);
        }
    }

    /// Without a catalog, a token that the database could define may have any effect.
    fn needs_catalog(&mut self) {
        if self.catalog.is_none() && self.statements.now.at == At::Names {
            self.statements.now.any = Effects::UNKNOWN;
        }
    }

    /// Handles a token that is not a word.
    fn other(&mut self) {
        let now = &mut self.statements.now;
        match now.at {
            // No statement begins with such a token.
            At::Start => (now.at, now.command) = (At::Rest, Word::Other),
            // The statement is not an assignment.
            At::Variable => (now.at, now.command, now.words) = (At::Rest, Word::Other, 1),
            At::Head => now.at = At::Rest,
            _ => {}
        }
        now.before = Word::Other;
    }

    fn value(&mut self) {
        let depth = self.statements.now.depth;
        if let Some(composed) = &mut self.statements.composed {
            composed.other(depth);
        }
        self.other();
    }

    /// Handles a word after DO.
    fn body_word(&mut self, text: &[u8], word: Word) {
        let now = &mut self.statements.now;
        let is = |word: &[u8]| text.eq_ignore_ascii_case(word);
        // In a body: WHEN NOT MATCHED THEN DO NOTHING.
        if word != Word::Language && !is(b"plpgsql") && !is(b"nothing") {
            now.any = Effects::UNKNOWN;
        }
    }

    /// Finishes the body of DO and adds its effects.
    fn end_body(&mut self) {
        if let Some(inner) = self.statements.inner.take() {
            self.statements.take(inner.finish(self.catalog));
        }
    }
}

impl Tokens for Reader<'_> {
    fn word(&mut self, text: &[u8]) {
        let at = self.statements.now.at;
        if at == At::Rest {
            return;
        }
        let hash = words::hash(text);
        let word = words::find(text, hash);
        if word == Word::Other && self.reads_names_only() {
            self.statements.now.words += 1;
            self.statements.now.before = word;
            return self.look_up(text, hash, word);
        }
        if self.statements.manner.composed {
            self.composed_word(text);
        }
        match at {
            At::Names => {
                if self.begins_another(word) {
                    return self.end_statement();
                }
                self.statements.now.words += 1;
                if self.statements.is_calling() {
                    let casts = text.eq_ignore_ascii_case(b"text") || text.eq_ignore_ascii_case(b"varchar");
                    self.statements.argue(match word {
                        Word::True => Argument::True,
                        _ if casts => Argument::Cast,
                        _ => Argument::Other,
                    });
                }
                if word != Word::Other {
                    self.keyword(word);
                }
                self.look_up(text, hash, word);
                if !matches!(word, Word::Query | Word::Plain | Word::True) {
                    self.needs_catalog();
                }
            }
            At::Start if self.statements.manner.block => self.step(word),
            At::Start => self.command(word),
            At::Explain => match word {
                Word::Query | Word::Relation | Word::Insert | Word::Update | Word::Merge => {
                    self.command(word)
                }
                Word::Declare | Word::Execute | Word::Create => self.command(word),
                _ if text.eq_ignore_ascii_case(b"refresh") => self.command(word),
                _ => {}
            },
            At::Head if text.eq_ignore_ascii_case(b"to") => self.statements.now.at = At::Rest,
            At::Head => {
                self.statements.now.words += 1;
                self.statements.add_to_head(text);
            }
            At::End if word == Word::Prepared => self.statements.now.any = Effects::DEFINES,
            At::End => {}
            At::Body => self.body_word(text, word),
            At::Composed => {
                let depth = self.statements.now.depth;
                if matches!(word, Word::Into | Word::Using | Word::Loop) && depth == 0 {
                    self.end_composed();
                    if word == Word::Loop {
                        return self.end_statement();
                    }
                } else {
                    let casts = text.eq_ignore_ascii_case(b"text") || text.eq_ignore_ascii_case(b"varchar");
                    if let Some(composed) = &mut self.statements.composed {
                        composed.word(text, depth, casts);
                    }
                    self.look_up(text, hash, word);
                    if word == Word::SetConfig {
                        self.statements.now.any = self.statements.now.any.with(Effects::ANY_SETTING);
                    }
                }
            }
            At::Variable => self.other(),
            At::Label => {}
            At::Option if self.statements.now.words == 1 => {
                return self.statements.now = Statement::default();
            }
            At::Option => self.statements.now.words += 1,
            At::Rest => {}
        }
        self.statements.now.before = word;
    }

    fn quoted(&mut self, name: &[u8]) {
        if self.statements.manner.composed {
            self.composed_word(name);
        }
        match self.statements.now.at {
            At::Names | At::Composed => {
                self.argue(Argument::Other);
                let depth = self.statements.now.depth;
                if let Some(composed) = &mut self.statements.composed {
                    composed.other(depth);
                }
                let hash = words::hash(name);
                let word = words::find(name, hash);
                self.look_up(name, hash, word);
                self.needs_catalog();
                self.statements.now.words += 1;
                self.statements.now.before = if word == Word::SetConfig { word } else { Word::Other };
            }
            At::Head if settings::is_name(name) => self.statements.add_to_head(name),
            At::Head => self.statements.add_to_head(b"?"),
            // In a body it may be a variable.
            At::Start if self.statements.manner.block => self.step(Word::Other),
            _ => self.other(),
        }
    }

    fn mark(&mut self, byte: u8) {
        let s = &mut *self.statements;
        if byte == b';' && s.now.depth == 0 && s.now.blocks == 0 {
            return self.end_statement();
        }
        if self.reads_names_only() {
            let now = &mut self.statements.now;
            now.before = Word::Other;
            match byte {
                b'(' => now.depth += 1,
                b')' => now.depth = now.depth.saturating_sub(1),
                _ => {}
            }
            return;
        }
        if self.statements.manner.composed {
            self.composed_mark(byte);
        }
        let s = &mut *self.statements;
        match byte {
            b'(' => s.now.depth += 1,
            b')' => {
                if s.is_in_call() {
                    s.end_call();
                }
                s.now.depth = s.now.depth.saturating_sub(1);
            }
            _ => {}
        }
        let depth = s.now.depth;
        let (at, block) = (s.now.at, s.manner.block);
        match at {
            At::Names if self.statements.now.command != Word::Query && self.is_assigned(byte) => {}
            At::Names => {
                let s = &mut *self.statements;
                match byte {
                    b'(' if s.now.before == Word::SetConfig => s.begin_call(),
                    b',' if s.is_in_call() => s.next_argument(),
                    b')' => {}
                    b':' => self.argue(Argument::Cast),
                    _ => self.argue(Argument::Other),
                }
                if !matches!(byte, b',' | b'.' | b'(' | b')') {
                    self.needs_catalog();
                }
                self.statements.now.before = Word::Other;
            }
            At::Composed => {
                let catalog = self.catalog;
                if let Some(composed) = &mut self.statements.composed {
                    composed.mark(byte, depth, catalog);
                }
            }
            At::Start | At::Explain if byte == b'(' || byte == b')' => {}
            At::Start if block && byte == b'<' => self.statements.now.at = At::Label,
            At::Start if block && byte == b'#' => self.statements.now.at = At::Option,
            At::Start if block && byte == b'>' => {}
            At::Label if byte == b'>' => self.statements.now = Statement::default(),
            At::Label | At::Option | At::Explain => {}
            At::Head if byte == b'.' && !self.statements.head.is_empty() => self.statements.head.push(b'.'),
            _ if self.is_assigned(byte) => {}
            _ => self.other(),
        }
    }

    fn parameter(&mut self, number: Option<u16>) {
        self.argue(Argument::Parameter(number.unwrap_or(0)));
        self.needs_catalog();
        self.value();
    }

    fn number(&mut self) {
        self.argue(Argument::Other);
        self.value();
    }

    fn opens(&mut self, escapes: bool) -> bool {
        let s = &mut *self.statements;
        let wanted = match s.now.at {
            At::Names if s.is_calling() => s.argue_literal(),
            At::Composed => {
                let depth = s.now.depth;
                s.composed.as_mut().is_some_and(|composed| composed.opens(depth, escapes))
            }
            At::Body => {
                self.end_body();
                let s = &mut *self.statements;
                let within = s.manner.within();
                s.inner = within.map(|manner| {
                    let mut inner = Inner::new(Manner { block: true, ..manner });
                    inner.begin_literal(escapes);
                    Box::new(inner)
                });
                if within.is_none() {
                    s.now.any = Effects::UNKNOWN;
                }
                within.is_some()
            }
            At::Head => {
                s.now.literal = true;
                false
            }
            _ => false,
        };
        self.other();
        wanted
    }

    fn content(&mut self, part: &[u8]) {
        let catalog = self.catalog;
        let s = &mut *self.statements;
        match (s.now.at, &mut s.inner, &mut s.composed) {
            (At::Body, Some(inner), _) => inner.feed_literal(part, catalog),
            (At::Composed, _, Some(composed)) => composed.content(part, catalog),
            _ => s.name_setting(part),
        }
    }

    fn unclear(&mut self) {
        self.statements.reading.effects = Effects::UNKNOWN;
    }
}
