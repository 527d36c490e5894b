//! A streaming lexer that follows PostgreSQL's `scan.l`.
//!
//! A token split between two pieces is buffered and read again. The buffer stays small: PostgreSQL truncates
//! names to 63 bytes, and literals and comments are only scanned for their end.

mod literals;

use literals::{Quoting, Slashes};

/// PostgreSQL truncates names to this length.
const MAX_NAME: usize = 63;
/// Bytes appended to a split token; more than any token that must be seen whole.
const JOINED: usize = 256;

/// Receives the tokens.
pub trait TokenSink {
    fn word(&mut self, word: &[u8]);
    /// An identifier in quotes.
    fn quoted(&mut self, name: &[u8]);
    /// One character of an operator or of punctuation.
    fn punctuation(&mut self, byte: u8);
    /// `$1`; `None` if the number is invalid.
    fn parameter(&mut self, number: Option<u16>);
    fn number(&mut self);
    /// A literal begins, or continues after a line break. Returns whether to deliver its content, in which
    /// backslash escapes are not decoded.
    fn begin_literal(&mut self, escapes: bool) -> bool;
    fn content(&mut self, part: &[u8]);
    /// The text cannot be tokenised with certainty.
    fn unclear(&mut self);
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LexerState {
    #[default]
    Ground,
    /// Skipping the rest of a token that was already reported.
    RestOfWord,
    RestOfNumber,
    RestOfQuoted,
    Literal(Quoting),
    Dollar,
    Line,
    Block,
}

#[derive(Clone, Debug, Default)]
pub struct Lexer {
    place: LexerState,
    /// Backslashes escape in plain literals (`standard_conforming_strings = off`).
    escapes: bool,
    /// A plain literal has a backslash before a quote, so the tokens depend on `standard_conforming_strings`.
    pub ambiguous: bool,
    /// Only whitespace has followed a literal with this quoting, so the next literal continues it.
    continues: Option<Quoting>,
    wanted: bool,
    /// The run of backslashes just before the current position in a literal.
    slashes: Slashes,
    /// Nesting depth of block comments.
    depth: u32,
    /// `$tag$`.
    tag: Vec<u8>,
    /// The unconsumed tail of the previous piece.
    cut: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Space,
    Word,
    Digit,
    Mark,
    Quote,
    DoubleQuote,
    Dollar,
    Dash,
    Slash,
}

static CLASSES: [Class; 256] = {
    let mut classes = [Class::Mark; 256];
    let mut byte = 0;
    while byte < 256 {
        classes[byte] = match byte as u8 {
            // The protocol ends a text with a zero.
            b' ' | b'\t'..=b'\r' | 0 => Class::Space,
            b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.. => Class::Word,
            b'0'..=b'9' => Class::Digit,
            b'\'' => Class::Quote,
            b'"' => Class::DoubleQuote,
            b'$' => Class::Dollar,
            b'-' => Class::Dash,
            b'/' => Class::Slash,
            _ => Class::Mark,
        };
        byte += 1;
    }
    classes
};

fn class(byte: u8) -> Class {
    CLASSES[usize::from(byte)]
}

fn continues_word(byte: u8) -> bool {
    static OF_WORDS: [bool; 256] = {
        let mut of_words = [false; 256];
        let mut byte = 0;
        while byte < 256 {
            of_words[byte] = matches!(CLASSES[byte], Class::Word | Class::Digit | Class::Dollar);
            byte += 1;
        }
        of_words
    };
    OF_WORDS[usize::from(byte)]
}

/// Includes letters, for `1e5`, `0xff` and `1_000`. Other letters after a number are a syntax error.
fn continues_number(byte: u8) -> bool {
    matches!(class(byte), Class::Word | Class::Digit)
}

/// The first matching position from `at` on. Scans in chunks so that the loop vectorises.
fn find(text: &[u8], at: usize, wanted: impl Fn(u8) -> bool) -> Option<usize> {
    const STEP: usize = 32;
    let mut start = at;
    for chunk in text[at..].as_chunks::<STEP>().0 {
        if chunk.iter().fold(false, |found, b| found | wanted(*b)) {
            break;
        }
        start += STEP;
    }
    text[start..].iter().position(|b| wanted(*b)).map(|offset| start + offset)
}

/// The first position from `at` on where `goes_on` is false.
fn end_of(text: &[u8], at: usize, goes_on: impl Fn(u8) -> bool) -> usize {
    text[at..].iter().position(|b| !goes_on(*b)).map_or(text.len(), |length| at + length)
}

impl Lexer {
    pub fn new(escapes: bool) -> Lexer {
        Lexer { escapes, ..Lexer::default() }
    }

    pub fn feed(&mut self, mut piece: &[u8], to: &mut impl TokenSink) {
        while !self.cut.is_empty() && !piece.is_empty() {
            let mut joined = std::mem::take(&mut self.cut);
            let before = joined.len();
            let more = piece.len().min(JOINED);
            joined.extend_from_slice(&piece[..more]);
            let read = self.read(&joined, false, to);
            if read >= before {
                piece = &piece[read - before..];
            } else {
                joined.drain(..read);
                self.cut = joined;
                piece = &piece[more..];
            }
        }
        if !piece.is_empty() {
            let read = self.read(piece, false, to);
            self.cut.extend_from_slice(&piece[read..]);
        }
    }

    /// Feeds the last piece.
    pub fn finish(&mut self, piece: &[u8], to: &mut impl TokenSink) {
        let mut rest = piece;
        if !self.cut.is_empty() {
            self.feed(piece, to);
            rest = &[];
        }
        let cut = std::mem::take(&mut self.cut);
        self.read(if cut.is_empty() { rest } else { &cut }, true, to);
    }

    /// Consumes all that does not depend on the next piece, and returns its length.
    fn read(&mut self, text: &[u8], last: bool, to: &mut impl TokenSink) -> usize {
        let mut at = 0;
        loop {
            let before = (at, self.place);
            at = match self.place {
                LexerState::Ground => self.ground(text, at, last, to),
                LexerState::RestOfWord => self.skip(text, at, continues_word),
                LexerState::RestOfNumber => self.skip(text, at, continues_number),
                LexerState::RestOfQuoted => self.rest_of_quoted(text, at, last),
                LexerState::Literal(quoting) => self.literal(quoting, text, at, last, to),
                LexerState::Dollar => self.dollar(text, at, last, to),
                LexerState::Line => match find(text, at, |b| b == b'\n' || b == b'\r') {
                    Some(end) => self.back(end),
                    None => text.len(),
                },
                LexerState::Block => self.block(text, at, last),
            };
            if at == text.len() || (at, self.place) == before {
                return at;
            }
        }
    }

    /// Returns to the state between tokens.
    fn back(&mut self, at: usize) -> usize {
        self.place = LexerState::Ground;
        at
    }

    fn skip(&mut self, text: &[u8], at: usize, goes_on: impl Fn(u8) -> bool) -> usize {
        let end = end_of(text, at, goes_on);
        if end < text.len() { self.back(end) } else { end }
    }

    fn ground(&mut self, text: &[u8], mut at: usize, last: bool, to: &mut impl TokenSink) -> usize {
        while let Some(&byte) = text.get(at) {
            let next = text.get(at + 1).copied();
            if next.is_none() && !last {
                return at;
            }
            let class = class(byte);
            match class {
                Class::Space => {
                    at += 1;
                    continue;
                }
                Class::Dash if next == Some(b'-') => {
                    self.place = LexerState::Line;
                    return at + 2;
                }
                Class::Slash if next == Some(b'*') => {
                    (self.place, self.depth) = (LexerState::Block, 1);
                    return at + 2;
                }
                Class::Quote => {
                    let quoting = self.continues.unwrap_or(Quoting::Plain);
                    return self.open(quoting, at + 1, to);
                }
                _ => self.continues = None,
            }
            match class {
                Class::Word => {
                    let end = end_of(text, at + 1, continues_word);
                    if end == text.len() && !last && end - at <= MAX_NAME {
                        return at;
                    }
                    if end == at + 1 {
                        match (byte | 0x20, text.get(end), text.get(end + 1)) {
                            (b'e', Some(b'\''), _) => return self.open(Quoting::Escapes, end + 1, to),
                            (b'b' | b'x', Some(b'\''), _) => return self.open(Quoting::Raw, end + 1, to),
                            (b'n', Some(b'\''), _) => return self.open(Quoting::Plain, end + 1, to),
                            (b'u', Some(b'&'), None) if !last => return at,
                            (b'u', Some(b'&'), Some(b'\'')) => return self.open(Quoting::Raw, end + 2, to),
                            (b'u', Some(b'&'), Some(b'"')) => {
                                to.unclear();
                                self.place = LexerState::RestOfQuoted;
                                return end + 2;
                            }
                            _ => {}
                        }
                    }
                    let word = truncate_name(&text[at..end], to);
                    to.word(word);
                    at = end;
                    if end == text.len() && !last {
                        self.place = LexerState::RestOfWord;
                        return end;
                    }
                }
                Class::Digit => {
                    at = end_of(text, at, continues_number);
                    to.number();
                    if at == text.len() && !last {
                        self.place = LexerState::RestOfNumber;
                        return at;
                    }
                }
                Class::DoubleQuote => {
                    let start = at + 1;
                    let seen = &text[start..text.len().min(start + MAX_NAME + 1)];
                    match seen.iter().position(|b| *b == b'"') {
                        Some(length) => {
                            let end = start + length + 1;
                            match text.get(end) {
                                None if !last => return at,
                                // All names that contain a quote share one catalog entry.
                                Some(b'"') => {
                                    to.quoted(b"\"");
                                    self.place = LexerState::RestOfQuoted;
                                    return end - 1;
                                }
                                _ => to.quoted(&seen[..length]),
                            }
                            at = end;
                        }
                        None if seen.len() <= MAX_NAME && !last => return at,
                        None => {
                            let name = truncate_name(seen, to);
                            to.quoted(name);
                            self.place = LexerState::RestOfQuoted;
                            return start + seen.len();
                        }
                    }
                }
                Class::Dollar => match self.at_dollar(text, at, last, to) {
                    Some(next) if self.place == LexerState::Ground => at = next,
                    Some(next) => return next,
                    None => return at,
                },
                _ => {
                    to.punctuation(byte);
                    at += 1;
                }
            }
        }
        at
    }
}

/// Truncates a name. PostgreSQL truncates at a character boundary, so the result is uncertain near non-ASCII
/// bytes.
fn truncate_name<'a>(name: &'a [u8], to: &mut impl TokenSink) -> &'a [u8] {
    if name.len() <= MAX_NAME {
        return name;
    }
    if !name[MAX_NAME - 3..=MAX_NAME].is_ascii() {
        to.unclear();
    }
    &name[..MAX_NAME]
}
