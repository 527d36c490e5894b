//! Tracks the requests that the proxy inserts, chiefly the xid query, and hides their replies from the
//! client.

use super::{Tracker, Wait};
use crate::codec::header::c_string;
use crate::codec::reply::is_fatal;
use crate::protocol::commit_outcome::{Kind, ReplyOwner};

/// The form of the transaction id query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    Call,
    Statement,
}

impl Tracker {
    pub(super) fn kind_of(&self, statement: &[u8]) -> Kind {
        if statement.is_empty() { self.unnamed_kind } else { self.prepared.kind(statement) }
    }

    /// The query that must precede this client message, if it commits.
    #[inline]
    pub fn asks_before(&self, tag: u8, body: &[u8]) -> Option<Question> {
        if self.copy_in {
            return None;
        }
        let kind = match tag {
            // Outside a transaction block the end of a batch commits it.
            b'S' => {
                let commits = self.batch && self.status == b'I' && self.bound.commits_at_sync();
                return (commits && !self.xid_query.sent).then_some(Question::Statement);
            }
            b'Q' if !self.batch => Kind::of(body),
            b'P' => c_string(body).map_or(Kind::Other, |(_, text)| Kind::of(text)),
            b'B' => {
                let statement = c_string(body).and_then(|(_, rest)| c_string(rest));
                statement.map_or(Kind::Other, |(name, _)| self.kind_of(name))
            }
            _ => return None,
        };
        if kind != Kind::Commits || self.xid_query.sent {
            return None;
        }
        if !self.batch {
            return Some(Question::Call);
        }
        // In a block that has failed or still may, the query would fail and the server would skip the COMMIT.
        let is_sound = self.status != b'E' && self.waits.answers() == 0;
        (is_sound && self.bound.takes_question()).then_some(Question::Statement)
    }

    pub fn ask(&mut self, question: Question) {
        self.outcome.ask();
        // Cleared by the Query or by the batch's Sync.
        self.xid_query.sent = true;
        self.xid_query.sent_too_late =
            !self.in_transaction() || self.in_flight.ends || self.in_flight.commits;
        self.waits.push(match question {
            Question::Call => Wait::Call,
            Question::Statement => Wait::Statement(self.prepared.parses_sent()),
        });
    }

    /// Records a request inserted before the client's next message.
    pub fn exchange(&mut self) {
        self.waits.push(Wait::Own);
    }

    /// The same for a request that restores the client's settings.
    pub fn restore(&mut self) {
        self.waits.push(Wait::Restore);
    }

    /// Records `count` requests inserted before the client's last message, which began a request. `query`:
    /// that message was a Query.
    pub fn exchange_before(&mut self, count: u32, query: bool) {
        for _ in 0..count {
            if query { self.waits.push_before_last(Wait::Own) } else { self.waits.push(Wait::Own) }
        }
    }

    /// Whether the next message may answer an inserted request or the commit after one.
    #[inline]
    pub fn listens(&self) -> bool {
        !matches!(self.waits.front(), None | Some(Wait::Simple | Wait::Sync(_)))
            || self.outcome.awaits_answer()
    }

    /// Called while [`RequestTracker::expects_own_reply`]. Returns false if the message is for the client.
    pub fn hear(&mut self, tag: u8, body: &[u8]) -> bool {
        let heard = match self.waits.next() {
            Some(Wait::Call) => self.outcome.hear_call(tag, body),
            Some(Wait::Restore) if tag == b'S' => ReplyOwner::Others,
            Some(Wait::Own | Wait::Restore) => match tag {
                b'Z' => ReplyOwner::End,
                b'A' => ReplyOwner::Others,
                b'E' if is_fatal(body) => ReplyOwner::Others,
                _ => ReplyOwner::Ours,
            },
            Some(Wait::Open { alone }) => match tag {
                b'1' | b'2' | b'C' => ReplyOwner::Ours,
                b'3' if !alone => ReplyOwner::End,
                b'Z' => ReplyOwner::End,
                _ => ReplyOwner::Others,
            },
            Some(Wait::Statement(parses)) => {
                self.xid_query.reply_started |= tag == b'1' && self.prepared.parses_answered() == parses;
                if !self.xid_query.reply_started {
                    return false;
                }
                self.outcome.hear_statement(tag, body)
            }
            _ if self.outcome.has_failed() => return self.outcome.is_of_failed(tag, body),
            _ => {
                // Messages that may be held back are counted when they leave.
                if matches!(tag, b'2' | b'3' | b'n' | b't') {
                    self.outcome.tell();
                }
                return false;
            }
        };
        if heard == ReplyOwner::End {
            self.xid_query.reply_started = false;
            self.waits.heard();
        }
        matches!(heard, ReplyOwner::Ours | ReplyOwner::End)
    }
}
