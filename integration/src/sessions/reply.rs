//! Server replies, without the parts that differ between servers: process ids, table OIDs, notices.

use std::collections::BTreeMap;
use std::fmt;

/// Reported settings that affect how a client reads values.
const REPORTED: [&str; 5] =
    ["client_encoding", "DateStyle", "IntervalStyle", "TimeZone", "standard_conforming_strings"];

/// The compared fields of an error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplyError {
    pub severity: String,
    pub code: String,
    pub message: String,
    pub detail: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyMessage {
    /// Any other message, as text.
    Other(String),
    Failed(ReplyError),
    /// ReadyForQuery: `I`, `T` or `E`.
    Ready(char),
    /// The connection has ended.
    Closed,
}

/// The answer to a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentReply {
    pub messages: Vec<ReplyMessage>,
    /// The latest ParameterStatus values.
    pub reported: BTreeMap<String, String>,
}

impl SegmentReply {
    pub fn problem(&self) -> Option<&ReplyError> {
        self.messages.iter().find_map(|word| match word {
            ReplyMessage::Failed(problem) => Some(problem),
            _ => None,
        })
    }

    /// The state of the transaction; None when the connection has ended.
    pub fn status(&self) -> Option<char> {
        match self.messages.last() {
            Some(ReplyMessage::Ready(status)) => Some(*status),
            _ => None,
        }
    }

    /// Whether this reported setting is compared.
    pub fn is_compared(name: &str) -> bool {
        REPORTED.contains(&name)
    }
}

impl fmt::Display for ReplyMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplyMessage::Other(text) => f.write_str(text),
            ReplyMessage::Failed(ReplyError { severity, code, message, detail }) => {
                write!(f, "{severity} {code}: {message}")?;
                if detail.is_empty() { Ok(()) } else { write!(f, " DETAIL: {detail}") }
            }
            ReplyMessage::Ready(status) => write!(f, "ready {status}"),
            ReplyMessage::Closed => f.write_str("connection closed"),
        }
    }
}

impl fmt::Display for SegmentReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.messages.iter().map(ReplyMessage::to_string).collect();
        f.write_str(&words.join(" | "))
    }
}
