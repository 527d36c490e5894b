//! Tracks the client's messages.

use super::outstanding::PendingReply;
use super::{RequestTracker, StatementEffect};
use crate::codec::frontend::statement_name;
use crate::codec::header::c_string;
use crate::protocol::commit_outcome::{self, Batch, StatementKind};
use crate::sql::guard::TextFlags;

impl RequestTracker {
    /// Returns false for an invalid message type.
    #[inline]
    pub fn on_client_message(&mut self, tag: u8, body: &[u8], marks: TextFlags) -> bool {
        self.message(tag, body, marks, true)
    }

    /// `body` is the start of a large message. [`RequestTracker::more_text`] receives the rest.
    pub fn on_large_client_message(&mut self, tag: u8, body: &[u8]) -> bool {
        // What follows is not known yet.
        self.message(tag, body, TextFlags::SEVERAL, false)
    }

    #[inline]
    fn message(&mut self, tag: u8, body: &[u8], marks: TextFlags, whole: bool) -> bool {
        self.outcome.behind(tag, body.first() == Some(&b'P'));
        match tag {
            b'Q' => {
                // If the batch failed, the server skips this Query and the replies no longer line up.
                self.in_flight.mixes |= self.batch;
                // BEGIN alone executes nothing.
                let opens = self.remembers && StatementKind::of(body) == StatementKind::Begins;
                let alone = opens && self.is_idle();
                self.begin(PendingReply::Simple);
                // A Query ends an open batch.
                self.batch = false;
                self.bound = Batch::default();
                self.opens = alone.then(|| commit_outcome::begin_tag(body));
                self.in_flight.executes |= !opens;
                self.in_flight.ends |= marks.may_end_block();
                self.in_flight.leaves = (self.in_flight.leaves || marks.leaves_block()) && !opens;
                self.in_flight.commits |= marks.has(TextFlags::MAY_COMMIT);
                self.xid_query.sent = false;
                self.prepared.close(b"");
            }
            b'P' => self.parse(body, marks, whole),
            b'B' => self.bind(body),
            b'E' => {
                self.extend();
                self.in_flight.executes = true;
                self.in_flight.commits |= self.bound_commits;
            }
            b'D' => self.extend(),
            // Flush starts no request: libpq also sends one after each Sync of a pipeline.
            b'H' => {}
            b'C' => {
                self.extend();
                if let Some((b'S', rest)) = body.split_first()
                    && let Some((name, _)) = c_string(rest)
                {
                    self.prepared.close_sent(name);
                }
            }
            // Within a COPY the server ignores it.
            b'S' if self.copy_in => {}
            b'S' => {
                let bare = self.is_idle() || self.bare_sync;
                self.begin(PendingReply::Sync(self.prepared.parses_sent()));
                self.bare_sync = bare;
                self.batch = false;
                self.bound = Batch::default();
                self.xid_query.sent = false;
                self.prepared.end_batch();
            }
            b'F' => {
                self.in_flight.mixes |= self.batch;
                self.begin(PendingReply::Simple);
                self.batch = false;
                self.in_flight.executes = true;
            }
            b'd' => {}
            b'c' | b'f' => self.end_copy(),
            b'X' => {}
            _ => return false,
        }
        true
    }

    fn begin(&mut self, wait: PendingReply) {
        if self.is_quiet() {
            self.requests += 1;
        }
        self.waits.push(wait);
        self.bare_sync = false;
        self.opens = None;
    }

    fn extend(&mut self) {
        if self.is_quiet() {
            self.requests += 1;
        }
        self.batch = true;
        self.bare_sync = false;
        self.opens = None;
    }

    fn parse(&mut self, body: &[u8], marks: TextFlags, whole: bool) {
        self.extend();
        let name = statement_name(body);
        if name.is_empty() {
            self.unnamed = StatementEffect::default();
            self.unnamed.more(marks);
            self.descriptions.on_unnamed_parse();
        } else {
            self.named.more(marks);
        }
        if self.remembers && name.is_empty() {
            self.unnamed_kind = StatementKind::of(body.get(1..).unwrap_or_default());
        }
        self.prepared.prepare(name, body, whole);
    }

    fn bind(&mut self, body: &[u8]) {
        self.extend();
        let statement = c_string(body).and_then(|(_, rest)| c_string(rest)).map(|(name, _)| name);
        let does = statement.map_or(StatementEffect { commits: true, ends: true, leaves: false }, |name| {
            self.effect_of(name)
        });
        self.in_flight.ends |= does.ends;
        self.in_flight.leaves |= does.leaves;
        self.bound_commits |= match statement {
            Some(b"") => self.unnamed.commits,
            Some(_) => self.named.commits,
            None => true,
        };
        if let Some(name) = statement {
            self.prepared.bind(name);
        }
        if self.remembers {
            let kind = statement.map_or(StatementKind::Other, |name| self.kind_of(name));
            self.in_flight.leaves &= kind != StatementKind::Begins;
            self.bound.add(kind);
            if kind != StatementKind::Commits {
                // An earlier xid query does not cover this statement.
                self.xid_query.sent = false;
                self.outcome.invalidate();
            }
        }
    }

    /// More of a large text was sent.
    pub fn more_text(&mut self, marks: TextFlags) {
        self.in_flight.commits |= marks.has(TextFlags::MAY_COMMIT);
        self.in_flight.ends |= marks.may_end_block();
        self.unnamed.more(marks);
        self.named.more(marks);
    }

    fn end_copy(&mut self) {
        if self.copy_in {
            self.copy_in = false;
        } else if !self.is_quiet() && self.waits.last() != Some(PendingReply::CopyEnd) {
            // The client may send this before CopyInResponse arrives.
            self.waits.push(PendingReply::CopyEnd);
        }
    }
}
