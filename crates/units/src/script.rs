//! Splits a file of SQL into statements, and puts parameters in as psql does: `:'name'` is a string, `:"name"` an identifier.

use super::text::LineFault;
use quorate_sql::tokens::{SqlToken, SqlTokenKind, is_word_byte, tokenize};
use std::collections::BTreeMap;

// Release 0.9 had these functions here.
pub use quorate_sql::quote::{identifier, literal};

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

const MAX_WORDS: usize = 16;

fn line_length(rest: &str) -> usize {
    rest.find('\n').map_or(rest.len(), |end| end + 1)
}

/// `rest` begins with the colon. Anything else between the quotes is a slice of an array.
fn parameter(rest: &str) -> Option<(&str, char)> {
    let quote = rest[1..].chars().next().filter(|quote| ['\'', '"'].contains(quote))?;
    let (name, _) = rest[2..].split_once(quote)?;
    (name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| is_word_byte(byte) && byte != b'$'))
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
        let is_outside = self.parentheses == 0;
        let (statement, _) = self.statement();
        if is_outside && statement.words.len() < MAX_WORDS {
            statement.words.push(word.to_lowercase());
        }
    }

    /// Ends the statement before the present byte, and goes past `length` more.
    fn end(&mut self, length: usize) -> Result<(), LineFault> {
        let end = self.at;
        self.at += length;
        self.last_word = "";
        let Some((mut statement, from)) = self.open.take() else { return Ok(()) };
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

    /// Consumes the token, and after it any text that is not SQL.
    fn step(&mut self, token: &SqlToken<'_>) -> Result<(), LineFault> {
        self.at = token.at;
        let rest = &self.text[token.at..];
        let raw = &rest[..token.raw.len()];
        if !token.is_closed {
            let what = match token.kind {
                SqlTokenKind::Comment => "a comment",
                _ if token.dollar_tag().is_some() => "a text in dollar quotes",
                _ => "a quoted text",
            };
            return Err(self.fault(&format!("{what} that begins here does not end")));
        }
        let mut length = raw.len();
        match (token.kind, raw) {
            (SqlTokenKind::Comment, _) => {
                let line = self.current_line();
                self.comments.push(ScriptComment { line, text: raw.trim_end() });
            }
            (SqlTokenKind::Word | SqlTokenKind::Number, _) => self.word(raw),
            // pg_dump writes these two, which only guard psql.
            (_, "\\")
                if self.open.is_none()
                    && (rest.starts_with("\\restrict") || rest.starts_with("\\unrestrict")) =>
            {
                length = line_length(rest)
            }
            (_, "\\") => return Err(self.fault("only psql knows commands with a backslash\nhint: write SQL")),
            (_, ";") if self.parentheses == 0 && self.blocks == 0 => return self.end(1),
            (_, ":") => length = self.colon(rest),
            _ => {
                self.parentheses += usize::from(raw == "(");
                self.parentheses = self.parentheses.saturating_sub(usize::from(raw == ")"));
                self.statement();
            }
        }
        self.at += length;
        Ok(())
    }

    /// Reads a parameter, a cast's two colons or a single one, and returns the length.
    fn colon(&mut self, rest: &str) -> usize {
        let before = &self.text[..self.at];
        let (statement, from) = self.statement();
        let Some((name, quote)) = parameter(rest) else { return 1 + usize::from(rest.starts_with("::")) };
        let length = name.len() + ":''".len();
        statement
            .pieces
            .extend([Piece::Sql(before[*from..].to_owned()), Piece::Parameter(name.to_owned(), quote)]);
        *from = before.len() + length;
        length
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
    let mut tokens = tokenize(text.as_bytes()).with_comments();
    while let Some(token) = tokens.next() {
        splitter.step(&token)?;
        tokens.resume_at(splitter.at);
    }
    splitter.at = text.len();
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
