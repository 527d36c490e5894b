//! Server replies, without the parts that differ between servers: process ids, table OIDs, notices.

use std::collections::BTreeMap;
use std::fmt;

/// Reported settings that affect how a client reads values.
const REPORTED: [&str; 5] =
    ["client_encoding", "DateStyle", "IntervalStyle", "TimeZone", "standard_conforming_strings"];

/// The compared fields of an error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problem {
    pub severity: String,
    pub code: String,
    pub message: String,
    pub detail: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word {
    /// Any other message, as text.
    Said(String),
    Failed(Problem),
    /// ReadyForQuery: `I`, `T` or `E`.
    Ready(char),
    /// The connection has ended.
    Closed,
}

/// The answer to a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    pub words: Vec<Word>,
    /// The latest ParameterStatus values.
    pub reported: BTreeMap<String, String>,
}

impl Answer {
    pub fn problem(&self) -> Option<&Problem> {
        self.words.iter().find_map(|word| match word {
            Word::Failed(problem) => Some(problem),
            _ => None,
        })
    }

    /// The state of the transaction; None when the connection has ended.
    pub fn status(&self) -> Option<char> {
        match self.words.last() {
            Some(Word::Ready(status)) => Some(*status),
            _ => None,
        }
    }

    /// Whether this reported setting is compared.
    pub fn is_compared(name: &str) -> bool {
        REPORTED.contains(&name)
    }
}

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Word::Said(text) => f.write_str(text),
            Word::Failed(Problem { severity, code, message, detail }) => {
                write!(f, "{severity} {code}: {message}")?;
                if detail.is_empty() { Ok(()) } else { write!(f, " DETAIL: {detail}") }
            }
            Word::Ready(status) => write!(f, "ready {status}"),
            Word::Closed => f.write_str("connection closed"),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.words.iter().map(Word::to_string).collect();
        f.write_str(&words.join(" | "))
    }
}
