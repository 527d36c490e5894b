//! Splits a file of SQL into statements, and puts parameters in as psql does: `:'name'` is a string, `:"name"` an identifier.

use super::text::LineFault;
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Sql(String),
    /// With its quote.
    Parameter(String, char),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScriptStatement {
    pub line: usize,
    /// The line on which its last token begins.
    pub(crate) last_line: usize,
    pieces: Vec<Piece>,
    /// Its first words outside parentheses, in lower case.
    pub words: Vec<String>,
    /// The rows that follow `COPY … FROM stdin`.
    pub rows: Option<String>,
}

/// A comment with its delimiters. Quoted text and the rows of a `COPY` have no comments.
pub(crate) struct ScriptComment<'a> {
    pub line: usize,
    pub text: &'a str,
}

impl ScriptStatement {
    pub fn parameters(&self) -> impl Iterator<Item = &str> {
        self.pieces.iter().filter_map(|piece| {
            if let Piece::Parameter(name, _) = piece { Some(name.as_str()) } else { None }
        })
    }

    pub fn text(&self, values: &BTreeMap<String, String>) -> String {
        let text = |piece: &Piece| match piece {
            Piece::Sql(text) => text.clone(),
            Piece::Parameter(name, quote) => {
                let value = values.get(name).map_or("", String::as_str);
                if *quote == '"' { identifier(value) } else { format!(" {} ", literal(value)) }
            }
        };
        self.pieces.iter().map(text).collect()
    }

    pub fn begins(&self, words: &[&str]) -> bool {
        self.words.len() >= words.len() && self.words.iter().zip(words).all(|(word, wanted)| word == wanted)
    }

    fn has(&self, words: [&str; 2]) -> bool {
        self.words.windows(2).any(|pair| pair == words)
    }
}

pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// It means the same with any `standard_conforming_strings`.
pub fn literal(value: &str) -> String {
    format!("E'{}'", value.replace('\\', "\\\\").replace('\'', "''"))
}

const MAX_WORDS: usize = 16;

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

fn line_length(rest: &str) -> usize {
    rest.find('\n').map_or(rest.len(), |end| end + 1)
}

/// `rest` begins with the quote. A doubled one reads as two quoted texts, which have the same end.
fn quoted_length(rest: &str, has_escapes: bool) -> Option<usize> {
    let (bytes, mut at) = (rest.as_bytes(), 1);
    loop {
        match *bytes.get(at)? {
            b'\\' if has_escapes => at += 2,
            quote if quote == bytes[0] && bytes.get(at + 1) == Some(&quote) => at += 2,
            quote if quote == bytes[0] => return Some(at + 1),
            _ => at += 1,
        }
    }
}

fn comment_length(rest: &str) -> Option<usize> {
    let (mut depth, mut at) = (0, 0);
    loop {
        (depth, at) = match rest.as_bytes().get(at..at + 2)? {
            b"/*" => (depth + 1, at + 2),
            b"*/" if depth == 1 => return Some(at + 2),
            b"*/" => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
}

fn dollar_tag(rest: &str) -> Option<&str> {
    let length = 1 + rest.bytes().skip(1).take_while(|byte| is_word(*byte)).count();
    let is_tag = rest.as_bytes().get(length) == Some(&b'$') && !rest.as_bytes()[1].is_ascii_digit();
    is_tag.then(|| &rest[..=length])
}

/// `rest` begins with the colon. Anything else between the quotes is a slice of an array.
fn parameter(rest: &str) -> Option<(&str, char)> {
    let quote = rest[1..].chars().next().filter(|quote| ['\'', '"'].contains(quote))?;
    let (name, _) = rest[2..].split_once(quote)?;
    (name.starts_with(|first: char| first.is_ascii_alphabetic()) && name.bytes().all(is_word))
        .then_some((name, quote))
}

struct Splitter<'a> {
    text: &'a str,
    at: usize,
    /// The line of the byte at `counted`.
    line: usize,
    counted: usize,
    all: Vec<ScriptStatement>,
    comments: Vec<ScriptComment<'a>>,
    /// With where its text begins that is in no piece yet.
    open: Option<(ScriptStatement, usize)>,
    parentheses: usize,
    /// Of `BEGIN ATOMIC` and the `CASE`s in it, where a semicolon ends no statement.
    blocks: usize,
    last_word: &'a str,
}

impl<'a> Splitter<'a> {
    fn fault(&self, cause: &str) -> LineFault {
        LineFault::after(&self.text[..self.at], cause)
    }

    fn current_line(&mut self) -> usize {
        self.line += self.text[self.counted..self.at].matches('\n').count();
        self.counted = self.at;
        self.line
    }

    fn statement(&mut self) -> &mut (ScriptStatement, usize) {
        let line = self.current_line();
        let open = self.open.get_or_insert((ScriptStatement { line, ..Default::default() }, self.at));
        open.0.last_line = line;
        open
    }

    fn word(&mut self, word: &'a str) {
        let is = |word: &str, wanted: &str| word.eq_ignore_ascii_case(wanted);
        if is(self.last_word, "begin") && is(word, "atomic") || self.blocks > 0 && is(word, "case") {
            self.blocks += 1;
        } else if is(word, "end") {
            self.blocks = self.blocks.saturating_sub(1);
        }
        self.last_word = word;
        let (is_outside, (statement, _)) = (self.parentheses == 0, self.statement());
        if is_outside && statement.words.len() < MAX_WORDS {
            statement.words.push(word.to_lowercase());
        }
    }

    /// Ends the statement before the present byte, and goes past `length` more.
    fn end(&mut self, length: usize) -> Result<(), LineFault> {
        let (end, open) = (self.at, self.open.take());
        (self.at, self.last_word) = (self.at + length, "");
        let Some((mut statement, from)) = open else { return Ok(()) };
        statement.pieces.push(Piece::Sql(self.text[from..end].to_owned()));
        if statement.begins(&["copy"]) && statement.has(["from", "stdin"]) {
            let first = self.at + line_length(&self.text[self.at..]);
            let lines = self.text[first..].split_inclusive('\n');
            let length: usize = lines.take_while(|line| line.trim_end() != "\\.").map(str::len).sum();
            if first + length == self.text.len() {
                return Err(self.fault("the rows of this COPY do not end\nhint: end them with a line \\."));
            }
            statement.rows = Some(self.text[first..first + length].to_owned());
            self.at = first + length + line_length(&self.text[first + length..]);
        }
        self.all.push(statement);
        Ok(())
    }

    fn step(&mut self, rest: &'a str) -> Result<(), LineFault> {
        let unclosed = |what: &str| self.fault(&format!("{what} that begins here does not end"));
        let (length, is_sql) = match rest.as_bytes() {
            [b'-', b'-', ..] => (line_length(rest), false),
            [b'/', b'*', ..] => (comment_length(rest).ok_or_else(|| unclosed("a comment"))?, false),
            [byte, ..] if byte.is_ascii_whitespace() => (1, false),
            // pg_dump writes these two, which only guard psql.
            [b'\\', ..]
                if self.open.is_none()
                    && (rest.starts_with("\\restrict") || rest.starts_with("\\unrestrict")) =>
            {
                (line_length(rest), false)
            }
            [b'\\', ..] => {
                return Err(self.fault("only psql knows commands with a backslash\nhint: write SQL"));
            }
            [b';', ..] if self.parentheses == 0 && self.blocks == 0 => return self.end(1),
            [b'\'' | b'"', ..] => {
                (quoted_length(rest, false).ok_or_else(|| unclosed("a quoted text"))?, true)
            }
            [b'e' | b'E', b'\'', ..] => {
                (1 + quoted_length(&rest[1..], true).ok_or_else(|| unclosed("a quoted text"))?, true)
            }
            [b'$', ..] => match dollar_tag(rest) {
                Some(tag) => (
                    2 * tag.len()
                        + rest[tag.len()..].find(tag).ok_or_else(|| unclosed("a text in dollar quotes"))?,
                    true,
                ),
                None => (1, true),
            },
            [b':', b':', ..] => (2, true),
            [b':', ..] => match parameter(rest) {
                Some((name, quote)) => {
                    let (text, at) = (self.text, self.at);
                    let (statement, from) = self.statement();
                    statement.pieces.extend([
                        Piece::Sql(text[*from..at].to_owned()),
                        Piece::Parameter(name.to_owned(), quote),
                    ]);
                    *from = at + name.len() + 3;
                    (name.len() + 3, true)
                }
                None => (1, true),
            },
            [byte, ..] if is_word(*byte) => {
                let length = rest.bytes().take_while(|byte| is_word(*byte) || *byte == b'$').count();
                self.word(&rest[..length]);
                (length, true)
            }
            _ => {
                self.parentheses = (self.parentheses + usize::from(rest.starts_with('(')))
                    .saturating_sub(usize::from(rest.starts_with(')')));
                (1, true)
            }
        };
        if is_sql {
            self.statement();
        } else if rest.starts_with(['-', '/']) {
            let line = self.current_line();
            self.comments.push(ScriptComment { line, text: rest[..length].trim_end() });
        }
        self.at += length;
        Ok(())
    }
}

pub fn split(text: &str) -> Result<Vec<ScriptStatement>, LineFault> {
    split_with_comments(text).map(|(statements, _)| statements)
}

pub(crate) fn split_with_comments(
    text: &str,
) -> Result<(Vec<ScriptStatement>, Vec<ScriptComment<'_>>), LineFault> {
    let mut splitter = Splitter {
        text,
        at: 0,
        line: 1,
        counted: 0,
        all: Vec::new(),
        comments: Vec::new(),
        open: None,
        parentheses: 0,
        blocks: 0,
        last_word: "",
    };
    while splitter.at < text.len() {
        splitter.step(&text[splitter.at..])?;
    }
    // All that follows would be one statement, and might hide a COMMIT.
    if let Some((statement, _)) =
        splitter.open.as_ref().filter(|_| splitter.parentheses + splitter.blocks > 0)
    {
        return Err(LineFault {
            line: statement.line,
            cause: "a parenthesis or a block of this statement is not closed".to_owned(),
        });
    }
    splitter.end(0)?;
    Ok((splitter.all, splitter.comments))
}
