//! Obtains the transaction id before a commit, so that a lost reply can be resolved. Pure.
//!
//! The xid query precedes the committing message in the same write, and the server answers it before
//! committing. Between requests it is a FunctionCall, which needs no parsing or planning. Inside an
//! extended-protocol batch, where that would end the transaction, it is a named statement with Flush. See
//! [`CommitOutcome::at_loss`].

use crate::codec::header::c_string;
use crate::codec::reply::{begin, end, field, is_fatal, put_c_string, ready_for_query};
use std::sync::LazyLock;

/// `pg_current_xact_id_if_assigned()` in `pg_proc.dat`, unchanged since PostgreSQL 13.
const FUNCTION_OID: u32 = 5060;
/// The name of the statement and portal, which no driver uses.
const NAME: &[u8] = b"\x01quorate-xid";
/// With more messages after the xid query, the outcome stays unknown.
const MAX_TAGS: usize = 12;
const IN_FAILED_TRANSACTION: &[u8] = b"25P02";

/// A statement's effect on its transaction, by its first word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StatementKind {
    /// May read COPY data or commit internally.
    #[default]
    Other,
    /// Returns rows, and writes only by what it calls.
    Reads,
    Writes,
    /// Opens a transaction block.
    Begins,
    /// Ends one by committing it, and does nothing else.
    Commits,
}

impl StatementKind {
    /// Classifies a text, with or without terminator. It runs for every statement, so it rarely reads past
    /// the first word.
    pub fn of(text: &[u8]) -> StatementKind {
        let text = text.trim_ascii_start();
        let word = text.iter().position(|b| !b.is_ascii_alphabetic()).unwrap_or(text.len());
        let (word, rest) = text.split_at(word);
        // The first letter leaves at most three candidates.
        let words: &[(&[u8], StatementKind)] = match word.first().map(u8::to_ascii_lowercase) {
            Some(b's') => &[
                (b"select", StatementKind::Reads),
                (b"start", StatementKind::Begins),
                (b"show", StatementKind::Reads),
            ],
            Some(b'u') => &[(b"update", StatementKind::Writes)],
            Some(b'i') => &[(b"insert", StatementKind::Writes)],
            Some(b'd') => &[(b"delete", StatementKind::Writes)],
            Some(b'w') => &[(b"with", StatementKind::Writes)],
            Some(b'm') => &[(b"merge", StatementKind::Writes)],
            Some(b'b') => &[(b"begin", StatementKind::Begins)],
            Some(b'c') => &[(b"commit", StatementKind::Commits)],
            Some(b'e') => &[(b"end", StatementKind::Commits)],
            Some(b'v') => &[(b"values", StatementKind::Reads)],
            Some(b't') => &[(b"table", StatementKind::Reads)],
            _ => &[],
        };
        let Some((_, kind)) = words.iter().find(|(known, _)| word.eq_ignore_ascii_case(known)) else {
            return StatementKind::Other;
        };
        let ends_there = rest.first().is_none_or(|b| b.is_ascii_whitespace() || matches!(b, b';' | 0));
        let is_so = match kind {
            StatementKind::Commits => {
                let rest = whole(rest);
                let rest = rest.strip_suffix(b";").unwrap_or(rest).trim_ascii();
                [&b""[..], b"work", b"transaction"].iter().any(|w| rest.eq_ignore_ascii_case(w))
            }
            StatementKind::Begins => {
                let rest = whole(rest);
                ends_there && !rest.strip_suffix(b";").unwrap_or(rest).contains(&b';')
            }
            StatementKind::Reads | StatementKind::Writes | StatementKind::Other => ends_there,
        };
        if is_so { *kind } else { StatementKind::Other }
    }
}

/// The command tag of a statement that opens a block.
pub fn begin_tag(text: &[u8]) -> &'static str {
    match text.trim_ascii_start().first() {
        Some(b's' | b'S') => "START TRANSACTION",
        _ => "BEGIN",
    }
}

/// The text without terminator and trailing whitespace.
fn whole(text: &[u8]) -> &[u8] {
    c_string(text).map_or(text, |(text, _)| text).trim_ascii_end()
}

/// What a batch of the extended protocol holds so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    other: bool,
    writes: bool,
    begins: bool,
}

impl Batch {
    pub fn add(&mut self, kind: StatementKind) {
        match kind {
            StatementKind::Other => self.other = true,
            StatementKind::Writes => self.writes = true,
            StatementKind::Begins => self.begins = true,
            StatementKind::Reads | StatementKind::Commits => {}
        }
    }

    /// False if a statement could take the following messages for COPY data.
    pub fn allows_xid_query(self) -> bool {
        !self.other
    }

    /// Whether, outside a block, the batch's Sync commits writes.
    pub fn commits_at_sync(self) -> bool {
        self.writes && !self.other && !self.begins
    }
}

/// The xid query between requests.
pub fn call() -> [u8; 15] {
    let mut out = [0; 15];
    out[0] = b'F';
    out[1..5].copy_from_slice(&14u32.to_be_bytes());
    out[5..9].copy_from_slice(&FUNCTION_OID.to_be_bytes());
    // No formats of arguments, no arguments, a binary result.
    out[14] = 1;
    out
}

/// The xid query inside a batch. It closes its statement and portal.
pub static STATEMENT: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut out = Vec::with_capacity(192);
    let mut message = |tag: u8, parts: &[&[u8]]| {
        let start = begin(&mut out, tag);
        for part in parts {
            out.extend_from_slice(part);
        }
        end(&mut out, start);
    };
    let mut name = Vec::with_capacity(NAME.len() + 1);
    put_c_string(&mut name, NAME);
    message(b'P', &[&name, b"SELECT pg_catalog.pg_current_xact_id_if_assigned()\0", &[0, 0]]);
    message(b'B', &[&name, &name, &[0, 0, 0, 0, 0, 1, 0, 1]]);
    message(b'E', &[&name, &[0; 4]]);
    message(b'C', &[b"P", &name]);
    message(b'C', &[b"S", &name]);
    message(b'H', &[]);
    out
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XidReply {
    /// The transaction wrote nothing.
    NoId,
    Id(u64),
}

/// Whom a server message belongs to during the proxy's own request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XidReplyOwner {
    /// Part of the reply to the proxy.
    Ours,
    /// The end of that reply.
    End,
    /// For the client.
    Others,
    /// An error for the client that aborts the transaction. The COMMIT's own reply is dropped.
    Failed,
}

/// What is needed to answer the commit in flight if its reply is lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitOutcome {
    /// The xid query was sent and the commit is unanswered.
    open: bool,
    xid: Option<XidReply>,
    /// Tags of the client's messages after the query.
    behind: Vec<u8>,
    /// Too many messages, or another statement, followed the query.
    more: bool,
    /// Reply messages that the client already received.
    forwarded: usize,
    /// The CloseComplete of the query's portal has arrived.
    closed: bool,
    failed: bool,
}

impl CommitOutcome {
    pub fn on_query_sent(&mut self) {
        self.open = true;
        self.behind.clear();
        self.more = false;
        self.forwarded = 0;
    }

    /// Records a client message after the query. `portal`: a Describe refers to a portal.
    #[inline]
    pub fn behind(&mut self, tag: u8, portal: bool) {
        if !self.open {
            return;
        }
        if self.behind.len() == MAX_TAGS {
            self.more = true;
            return;
        }
        self.behind.push(if tag == b'D' && portal { b'd' } else { tag });
    }

    /// A statement other than the commit follows the query.
    pub fn invalidate(&mut self) {
        self.more = true;
    }

    /// The commit's ReadyForQuery arrived.
    #[inline]
    pub fn answered(&mut self) {
        self.open = false;
        self.xid = None;
        self.failed = false;
    }

    /// An earlier request's ReadyForQuery arrived while the latest query is unanswered.
    #[inline]
    pub fn answered_before(&mut self) {
        self.xid = None;
        self.failed = false;
    }

    /// The xid is known and the commit's reply is outstanding.
    #[inline]
    pub fn awaits_answer(&self) -> bool {
        self.xid.is_some()
    }

    #[inline]
    pub fn count_forwarded(&mut self) {
        self.forwarded += usize::from(self.xid.is_some());
    }

    /// The query failed, so the transaction did not commit, and the client has the error.
    pub fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether a message belongs to that COMMIT's reply and must be dropped.
    pub fn is_of_failed(&self, tag: u8, body: &[u8]) -> bool {
        match tag {
            b'Z' | b'A' | b'S' | b'N' => false,
            b'E' => !is_fatal(body),
            _ => true,
        }
    }

    /// Handles a reply to [`call`].
    pub fn on_call_reply(&mut self, tag: u8, body: &[u8]) -> XidReplyOwner {
        match tag {
            b'V' => {
                self.xid = Some(parse_xid(body));
                XidReplyOwner::Ours
            }
            b'Z' => XidReplyOwner::End,
            b'E' if is_fatal(body) => XidReplyOwner::Others,
            b'E' if field(body, b'C') == Some(IN_FAILED_TRANSACTION) => {
                // The COMMIT will report ROLLBACK.
                self.xid = Some(XidReply::NoId);
                XidReplyOwner::Ours
            }
            b'E' => {
                self.xid = Some(XidReply::NoId);
                self.failed = true;
                XidReplyOwner::Failed
            }
            _ => XidReplyOwner::Others,
        }
    }

    /// Handles a reply to [`STATEMENT`], starting with its ParseComplete.
    pub fn on_statement_reply(&mut self, tag: u8, body: &[u8]) -> XidReplyOwner {
        match tag {
            b'D' => {
                // Skip the column count.
                self.xid = Some(parse_xid(body.get(2..).unwrap_or_default()));
                XidReplyOwner::Ours
            }
            b'3' if std::mem::replace(&mut self.closed, true) => {
                self.closed = false;
                XidReplyOwner::End
            }
            b'1' | b'2' | b'3' | b'C' => XidReplyOwner::Ours,
            _ => XidReplyOwner::Others,
        }
    }

    /// After losing the backend with one reply outstanding: the xid, and the rest of the reply to send if it
    /// committed.
    pub fn at_loss(&self) -> Option<(XidReply, Vec<u8>)> {
        let learnt = self.xid?;
        let ends = matches!(self.behind.last(), Some(b'Q' | b'S'));
        let others = self.behind.split_last().map_or(&[][..], |(_, others)| others);
        let executed = self.behind.iter().filter(|tag| **tag == b'E').count();
        if self.more || !ends || executed > 1 || others.iter().any(|tag| matches!(tag, b'Q' | b'S')) {
            return None;
        }
        let mut answer: Vec<Vec<u8>> = Vec::with_capacity(self.behind.len() + 1);
        for tag in &self.behind {
            match tag {
                b'P' => answer.push(empty(b'1')),
                b'B' => answer.push(empty(b'2')),
                b'C' => answer.push(empty(b'3')),
                b'd' => answer.push(empty(b'n')),
                b'D' => answer.extend([vec![b't', 0, 0, 0, 6, 0, 0], empty(b'n')]),
                b'E' => answer.push(complete()),
                b'H' => {}
                b'Q' => answer.extend([complete(), ready_for_query(b'I').to_vec()]),
                b'S' => answer.push(ready_for_query(b'I').to_vec()),
                _ => return None,
            }
        }
        Some((learnt, answer.split_off(self.forwarded.min(answer.len())).concat()))
    }
}

fn empty(tag: u8) -> Vec<u8> {
    vec![tag, 0, 0, 0, 4]
}

fn complete() -> Vec<u8> {
    let mut answer = Vec::with_capacity(12);
    let start = begin(&mut answer, b'C');
    put_c_string(&mut answer, b"COMMIT");
    end(&mut answer, start);
    answer
}

/// Parses a length-prefixed value; length -1 is NULL.
fn parse_xid(value: &[u8]) -> XidReply {
    match value.split_first_chunk::<4>() {
        Some(([0, 0, 0, 8], id)) => {
            <[u8; 8]>::try_from(id).map_or(XidReply::NoId, |id| XidReply::Id(u64::from_be_bytes(id)))
        }
        _ => XidReply::NoId,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn statements_are_classified_by_their_first_words() {
        for (text, kind) in [
            ("commit", StatementKind::Commits),
            (" END Transaction ;\0", StatementKind::Commits),
            ("COMMIT WORK", StatementKind::Commits),
            ("commit and chain", StatementKind::Other),
            ("commit prepared 'x'", StatementKind::Other),
            ("commit; select 1", StatementKind::Other),
            ("Insert into t values (1)", StatementKind::Writes),
            ("with x as (select 1) insert into t select * from x", StatementKind::Writes),
            ("select 1", StatementKind::Reads),
            ("BEGIN;", StatementKind::Begins),
            ("start transaction", StatementKind::Begins),
            ("begin; insert into t values (1); commit;", StatementKind::Other),
            ("copy t from stdin", StatementKind::Other),
            ("/* a */ insert into t values (1)", StatementKind::Other),
            ("selectx", StatementKind::Other),
            ("select$1", StatementKind::Other),
            ("", StatementKind::Other),
        ] {
            assert_eq!(StatementKind::of(text.as_bytes()), kind, "{text}");
        }
    }

    #[test]
    fn an_id_is_learnt_and_the_rest_of_the_answer_known() {
        let mut outcome = CommitOutcome::default();
        outcome.on_query_sent();
        outcome.behind(b'Q', false);
        assert_eq!(outcome.at_loss(), None);
        assert_eq!(outcome.on_call_reply(b'V', &[0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 2]), XidReplyOwner::Ours);
        assert_eq!(outcome.on_call_reply(b'Z', b"T"), XidReplyOwner::End);
        let (learnt, answer) = outcome.at_loss().unwrap();
        assert_eq!(learnt, XidReply::Id((1 << 32) + 2));
        assert_eq!(answer, b"C\0\0\0\x0bCOMMIT\0Z\0\0\0\x05I");
        outcome.answered();
        assert_eq!(outcome.at_loss(), None);

        outcome.on_query_sent();
        for (tag, portal) in [(b'P', false), (b'B', false), (b'D', true), (b'E', false), (b'S', false)] {
            outcome.behind(tag, portal);
        }
        assert_eq!(outcome.on_call_reply(b'V', &[0xff; 4]), XidReplyOwner::Ours);
        let (learnt, answer) = outcome.at_loss().unwrap();
        assert_eq!(learnt, XidReply::NoId);
        let tags: Vec<u8> =
            answer.split_inclusive(|b| *b == 4 || *b == b'I').filter_map(|m| m.first().copied()).collect();
        assert_eq!(tags[..3], *b"12n");
        outcome.count_forwarded();
        outcome.count_forwarded();
        assert_eq!(outcome.at_loss().unwrap().1[0], b'n', "it has been told the first two");
        // With a later request in flight, the outstanding reply is ambiguous.
        outcome.behind(b'Q', false);
        assert_eq!(outcome.at_loss(), None);
    }

    #[test]
    fn a_question_within_a_batch_ends_with_its_second_close() {
        let mut outcome = CommitOutcome::default();
        outcome.on_query_sent();
        outcome.behind(b'S', false);
        let row = [&[0, 1, 0, 0, 0, 8][..], &7u64.to_be_bytes()].concat();
        let heard: Vec<XidReplyOwner> =
            [(b'1', &b""[..]), (b'2', b""), (b'D', &row), (b'C', b"SELECT 1\0"), (b'3', b""), (b'3', b"")]
                .iter()
                .map(|(tag, body)| outcome.on_statement_reply(*tag, body))
                .collect();
        assert_eq!(
            heard,
            [
                XidReplyOwner::Ours,
                XidReplyOwner::Ours,
                XidReplyOwner::Ours,
                XidReplyOwner::Ours,
                XidReplyOwner::Ours,
                XidReplyOwner::End
            ]
        );
        assert_eq!(outcome.at_loss(), Some((XidReply::Id(7), ready_for_query(b'I').to_vec())));
    }

    #[test]
    fn an_error_of_the_question_is_the_clients_unless_the_transaction_had_failed() {
        let mut outcome = CommitOutcome::default();
        assert_eq!(outcome.on_call_reply(b'E', b"SERROR\0VERROR\0C25P02\0Mx\0\0"), XidReplyOwner::Ours);
        assert!(!outcome.has_failed());
        assert_eq!(outcome.on_call_reply(b'E', b"SFATAL\0VFATAL\0C57P01\0Mx\0\0"), XidReplyOwner::Others);
        assert_eq!(outcome.on_call_reply(b'E', b"SERROR\0VERROR\0C57014\0Mx\0\0"), XidReplyOwner::Failed);
        assert!(outcome.has_failed());
        outcome.answered();
        assert!(!outcome.has_failed());
    }
}
