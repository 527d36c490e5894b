//! Tracks the requests that the proxy inserts, chiefly the xid query, and hides their replies from the
//! client.

use super::{PendingReply, RequestTracker};
use crate::codec::header::c_string;
use crate::codec::reply::is_fatal;
use crate::protocol::commit_outcome::{StatementKind, XidReplyOwner};

/// The form of the transaction id query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum XidQuery {
    Call,
    Statement,
}

impl RequestTracker {
    pub(super) fn kind_of(&self, statement: &[u8]) -> StatementKind {
        if statement.is_empty() { self.unnamed_kind } else { self.prepared.kind(statement) }
    }

    /// The query that must precede this client message, if it commits.
    #[inline]
    pub fn xid_query_before(&self, tag: u8, body: &[u8]) -> Option<XidQuery> {
        if self.copy_in {
            return None;
        }
        let kind = match tag {
            // Outside a transaction block the end of a batch commits it.
            b'S' => {
                let commits = self.batch && self.status == b'I' && self.bound.commits_at_sync();
                return (commits && !self.xid_query.sent).then_some(XidQuery::Statement);
            }
            b'Q' if !self.batch => StatementKind::of(body),
            b'P' => c_string(body).map_or(StatementKind::Other, |(_, text)| StatementKind::of(text)),
            b'B' => {
                let statement = c_string(body).and_then(|(_, rest)| c_string(rest));
                statement.map_or(StatementKind::Other, |(name, _)| self.kind_of(name))
            }
            _ => return None,
        };
        if kind != StatementKind::Commits || self.xid_query.sent {
            return None;
        }
        if !self.batch {
            return Some(XidQuery::Call);
        }
        // In a block that has failed or still may, the query would fail and the server would skip the COMMIT.
        let is_sound = self.status != b'E' && self.waits.answers() == 0;
        (is_sound && self.bound.allows_xid_query()).then_some(XidQuery::Statement)
    }

    pub fn on_xid_query_sent(&mut self, question: XidQuery) {
        self.outcome.on_query_sent();
        // Cleared by the Query or by the batch's Sync.
        self.xid_query.sent = true;
        self.xid_query.sent_too_late =
            !self.in_transaction() || self.in_flight.ends || self.in_flight.commits;
        self.waits.push(match question {
            XidQuery::Call => PendingReply::Call,
            XidQuery::Statement => PendingReply::Statement(self.prepared.parses_sent()),
        });
    }

    /// Records a request inserted before the client's next message.
    pub fn exchange(&mut self) {
        self.waits.push(PendingReply::Own);
    }

    /// The same for a request that restores the client's settings.
    pub fn restore(&mut self) {
        self.waits.push(PendingReply::Restore);
    }

    /// Records `count` requests inserted before the client's last message, which began a request. `query`:
    /// that message was a Query.
    pub fn exchange_before(&mut self, count: u32, query: bool) {
        for _ in 0..count {
            if query {
                self.waits.push_before_last(PendingReply::Own)
            } else {
                self.waits.push(PendingReply::Own)
            }
        }
    }

    /// Whether the next message may answer an inserted request or the commit after one.
    #[inline]
    pub fn expects_own_reply(&self) -> bool {
        !matches!(self.waits.front(), None | Some(PendingReply::Simple | PendingReply::Sync(_)))
            || self.outcome.awaits_answer()
    }

    /// Called while [`RequestTracker::expects_own_reply`]. Returns false if the message is for the client.
    pub fn consume_own_reply(&mut self, tag: u8, body: &[u8]) -> bool {
        let heard = match self.waits.next() {
            Some(PendingReply::Call) => self.outcome.on_call_reply(tag, body),
            Some(PendingReply::Restore) if tag == b'S' => XidReplyOwner::Others,
            Some(PendingReply::Own | PendingReply::Restore) => match tag {
                b'Z' => XidReplyOwner::End,
                b'A' => XidReplyOwner::Others,
                b'E' if is_fatal(body) => XidReplyOwner::Others,
                _ => XidReplyOwner::Ours,
            },
            Some(PendingReply::Open { alone }) => match tag {
                b'1' | b'2' | b'C' => XidReplyOwner::Ours,
                b'3' if !alone => XidReplyOwner::End,
                b'Z' => XidReplyOwner::End,
                _ => XidReplyOwner::Others,
            },
            Some(PendingReply::Statement(parses)) => {
                self.xid_query.reply_started |= tag == b'1' && self.prepared.parses_answered() == parses;
                if !self.xid_query.reply_started {
                    return false;
                }
                self.outcome.on_statement_reply(tag, body)
            }
            _ if self.outcome.has_failed() => return self.outcome.is_of_failed(tag, body),
            _ => {
                // Messages that may be held back are counted when they leave.
                if matches!(tag, b'2' | b'3' | b'n' | b't') {
                    self.outcome.count_forwarded();
                }
                return false;
            }
        };
        if heard == XidReplyOwner::End {
            self.xid_query.reply_started = false;
            self.waits.complete_next();
        }
        matches!(heard, XidReplyOwner::Ours | XidReplyOwner::End)
    }
}
