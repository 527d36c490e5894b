//! Keeps a statement's parameter types and row type as they were at the client's Parse. Pure.
//!
//! PostgreSQL fixes both at Parse. After a change of the schema it converts the parameters, and answers 0A000 if the
//! rows would differ (`RevalidateCachedQuery`). Drivers rely on that when they send and read binary values.
//!
//! The proxy therefore describes each statement that it remembers, and declares those parameter types when it prepares
//! the statement again. A row type cannot be declared. So the first Bind or Describe of such a copy is preceded by a
//! Describe, and the client's next message waits for the [`RowCheck`].
//!
//! An inserted Describe always follows a Parse, whose number tells which replies are the proxy's.

use crate::codec::header::{HEADER_BYTES, c_string};
use crate::codec::reply::{amended, message, put_c_string};
use quorate_model::SqlError;
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

/// A statement that is closed right after its Parse.
const MARKER: &[u8] = b"\x01quorate_check";
/// No statement has this name.
const MISSING: &[u8] = b"\x01quorate_result_type_changed";

/// A digest of the columns' names, types and type modifiers, which is what PostgreSQL compares (`equalRowTypes`) except
/// for collations. Clients are not told those. It includes the parameter types, because SQL PREPARE can declare them
/// only by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RowType(u64);

impl RowType {
    /// From the bodies of a ParameterDescription and of a RowDescription or NoData.
    pub fn of(parameters: &[u8], body: &[u8]) -> RowType {
        let mut digest = DefaultHasher::new();
        parameters.hash(&mut digest);
        let mut rest = body.get(2..).unwrap_or_default();
        // After the name: table (4 bytes), column (2), type (4), length (2), modifier (4), format (2).
        while let Some((name, after)) = c_string(rest)
            && let Some((column, next)) = after.split_first_chunk::<18>()
        {
            (name, &column[6..16]).hash(&mut digest);
            rest = next;
        }
        RowType(digest.finish())
    }
}

/// What the server made of a client's Parse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementDescription {
    /// The client's name for the statement.
    pub name: Box<[u8]>,
    /// The body of the ParameterDescription, which has the format of a Parse's parameter types.
    pub parameters: Vec<u8>,
    /// None if there are no rows, or if PostgreSQL lets them change.
    pub rows: Option<RowType>,
}

impl StatementDescription {
    /// Declares all parameter types in the part of a Parse body that follows the name.
    pub fn declare_in(&self, statement: &[u8]) -> Vec<u8> {
        let text = c_string(statement).map_or(statement, |(text, _)| text);
        [text, b"\0", &self.parameters].concat()
    }
}

/// A client's Parse whose description is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseToDescribe {
    pub name: Box<[u8]>,
    /// The client's own Describe follows, so the proxy inserts none.
    pub is_described_by_client: bool,
    pub has_fixed_rows: bool,
}

/// The state of the comparison of a copy's row type with the client's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowCheck {
    /// The server sends the description only after a Flush.
    NeedsFlush,
    Waits,
    Passed(RowType),
    /// The rows differ, or the batch has failed.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Purpose {
    /// With the value of `unnamed_parses` at that Parse.
    Learn(ParseToDescribe, u32),
    /// With the client's row type.
    Check(Option<RowType>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Replies {
    #[default]
    Others,
    /// With the parameter types, once they have arrived.
    Description(Purpose, Vec<u8>),
    /// Of the client's message that used a copy with other rows. An error ends them.
    Refused,
}

/// Follows the Describe messages that matter to the proxy. Entry node only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Descriptions {
    /// By the number of the Parse that they follow.
    awaited: VecDeque<(u32, Purpose)>,
    replies: Replies,
    check: Option<RowCheck>,
    /// The client's message behind the latest check is a Describe.
    checks_describe: bool,
    /// Tells whether a description is that of the latest unnamed statement.
    unnamed_parses: u32,
}

impl Descriptions {
    #[inline]
    pub fn on_unnamed_parse(&mut self) {
        self.unnamed_parses = self.unnamed_parses.wrapping_add(1);
    }

    /// The client's Parse of that number is followed by a Describe.
    pub fn learn(&mut self, number: u32, parse: ParseToDescribe) {
        self.awaited.push_back((number, Purpose::Learn(parse, self.unnamed_parses)));
    }

    /// The proxy's Parse of that number is followed by a Describe, and then by the client's message with that tag.
    pub fn check(&mut self, number: u32, rows: Option<RowType>, tag: u8) {
        self.checks_describe = tag == b'D';
        self.awaited.push_back((number, Purpose::Check(rows)));
        self.check = Some(RowCheck::NeedsFlush);
    }

    #[inline]
    pub fn is_checking(&self) -> bool {
        self.check.is_some()
    }

    /// Advances the check before the client's next message. `is_skipped`: the server ignores the rest of the batch.
    pub fn poll_check(&mut self, is_skipped: bool) -> RowCheck {
        match self.check.take().unwrap_or(RowCheck::Failed) {
            RowCheck::NeedsFlush | RowCheck::Waits if is_skipped => RowCheck::Failed,
            open @ (RowCheck::NeedsFlush | RowCheck::Waits) => {
                self.check = Some(RowCheck::Waits);
                open
            }
            ended => ended,
        }
    }

    #[inline]
    pub fn on_parse_complete(&mut self, number: u32) {
        if self.awaited.front().is_some_and(|(first, _)| *first == number)
            && let Some((_, purpose)) = self.awaited.pop_front()
        {
            self.replies = Replies::Description(purpose, Vec::new());
        }
    }

    /// A Sync that followed `parses` Parse messages was answered. The unanswered ones among them failed.
    #[inline]
    pub fn synced(&mut self, parses: u32) {
        while self.awaited.front().is_some_and(|(number, _)| (parses.wrapping_sub(*number) as i32) > 0) {
            self.awaited.pop_front();
        }
    }

    /// Whether [`Descriptions::on_server_message`] must see the next message.
    #[inline]
    pub fn expects_reply(&self) -> bool {
        !matches!(self.replies, Replies::Others)
    }

    /// The ParameterDescription that the client must get before this message. If the check's Describe fails, the server
    /// skips the client's, which would have got that far too.
    pub fn parameters_before(&self, tag: u8) -> Option<Vec<u8>> {
        let Replies::Description(Purpose::Check(_), parameters) = &self.replies else { return None };
        (tag == b'E' && self.checks_describe && !parameters.is_empty()).then(|| {
            let mut out = Vec::new();
            message(&mut out, b't', |body| body.extend_from_slice(parameters));
            out
        })
    }

    /// Returns whether the message is hidden from the client, and the description that it completes.
    pub fn on_server_message(&mut self, tag: u8, body: &[u8]) -> (bool, Option<StatementDescription>) {
        let is_hidden = match (&self.replies, tag) {
            (Replies::Description(Purpose::Learn(parse, _), _), b't' | b'T' | b'n') => {
                !parse.is_described_by_client
            }
            (Replies::Description(Purpose::Check(_), _), b'3' | b't' | b'T' | b'n') => true,
            // PostgreSQL too sends the ParameterDescription before it notices the change.
            (Replies::Refused, b'2' | b'T' | b'n') => true,
            _ => false,
        };
        let mut learnt = None;
        self.replies = match (std::mem::take(&mut self.replies), tag) {
            (Replies::Description(purpose, _), b't') => Replies::Description(purpose, body.to_vec()),
            (Replies::Description(Purpose::Learn(parse, unnamed_parses), parameters), b'T' | b'n') => {
                let rows = (tag == b'T' && parse.has_fixed_rows).then(|| RowType::of(&parameters, body));
                let is_current = !parse.name.is_empty() || unnamed_parses == self.unnamed_parses;
                learnt = is_current.then_some(StatementDescription { name: parse.name, parameters, rows });
                Replies::Others
            }
            (Replies::Description(Purpose::Check(rows), parameters), b'T' | b'n') => {
                let found = RowType::of(&parameters, body);
                let is_same = rows.is_none_or(|rows| rows == found);
                // A check that was given up must not decide a later one.
                let is_latest = !self.awaited.iter().any(|(_, later)| matches!(later, Purpose::Check(_)));
                if let Some(check) = self.check.as_mut().filter(|_| is_latest) {
                    *check = if is_same { RowCheck::Passed(found) } else { RowCheck::Failed };
                }
                if is_same { Replies::Others } else { Replies::Refused }
            }
            (Replies::Description(..), b'E') | (_, b'Z') => Replies::Others,
            (replies, _) => replies,
        };
        (is_hidden, learnt)
    }

    /// PostgreSQL's own error in place of the server's next one, if that ends the use of a copy with other rows.
    pub fn take_refusal(&mut self) -> Option<Vec<u8>> {
        if self.replies != Replies::Refused {
            return None;
        }
        self.replies = Replies::Others;
        let error = SqlError::not_supported("cached plan must not change result type").bytes();
        // asyncpg and JDBC prepare the statement anew if the error names this routine.
        Some(amended(&error[HEADER_BYTES..], &[(b'F', b"plancache.c"), (b'R', b"RevalidateCachedQuery")]))
    }
}

pub fn put_parse(out: &mut Vec<u8>, name: &[u8], statement: &[u8]) {
    message(out, b'P', |body| {
        put_c_string(body, name);
        body.extend_from_slice(statement);
    });
}

fn put_about_statement(out: &mut Vec<u8>, tag: u8, name: &[u8]) {
    message(out, tag, |body| {
        body.push(b'S');
        put_c_string(body, name);
    });
}

pub fn put_describe(out: &mut Vec<u8>, name: &[u8]) {
    put_about_statement(out, b'D', name);
}

/// Appends a Parse that leaves nothing behind, for a Describe that has no other to follow.
pub fn put_marker(out: &mut Vec<u8>) {
    put_parse(out, MARKER, &[0; 3]);
    put_about_statement(out, b'C', MARKER);
}

/// Appends two Parse messages that replace the server's copy. It stays if the statement cannot be prepared now.
pub fn put_replacement(out: &mut Vec<u8>, name: &[u8], statement: &[u8]) {
    put_parse(out, MARKER, statement);
    put_about_statement(out, b'C', MARKER);
    put_about_statement(out, b'C', name);
    put_parse(out, name, statement);
}

/// Appends a message that fails, so that the server aborts the transaction and skips the rest of the batch.
pub fn put_failure(out: &mut Vec<u8>) {
    put_describe(out, MISSING);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(name: &str, table: u8, of_type: u8, modifier: u8) -> Vec<u8> {
        let fields = [0, 0, 0, 0, table, 0, 1, 0, 0, 0, of_type, 0, 8, 0, 0, 0, modifier, 0, 0];
        [&[0, 1], name.as_bytes(), &fields].concat()
    }

    #[test]
    fn a_row_type_is_names_types_and_modifiers() {
        let rows = RowType::of(&[], &column("a", 1, 20, 0));
        assert_eq!(rows, RowType::of(&[], &column("a", 2, 20, 0)), "the table was created anew");
        for other in [column("b", 1, 20, 0), column("a", 1, 23, 0), column("a", 1, 20, 9), vec![0, 0]] {
            assert_ne!(rows, RowType::of(&[], &other));
        }
    }

    #[test]
    fn the_description_of_a_replaced_unnamed_statement_is_ignored() {
        let mut descriptions = Descriptions::default();
        for number in 0..2 {
            descriptions.on_unnamed_parse();
            let parse =
                ParseToDescribe { name: Box::default(), is_described_by_client: false, has_fixed_rows: true };
            descriptions.learn(number, parse);
        }
        for number in 0..2 {
            descriptions.on_parse_complete(number);
            assert_eq!(descriptions.on_server_message(b't', &[0, 0]), (true, None));
            let (is_hidden, learnt) = descriptions.on_server_message(b'n', &[]);
            assert!(is_hidden && learnt.is_some() == (number == 1) && !descriptions.expects_reply());
        }
    }
}
