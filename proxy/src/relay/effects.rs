//! Records what the client's messages do to the session.

use super::{Relay, Role};
use crate::codec::frontend::statement_name;
use crate::codec::header::{HEADER_BYTES, Header};
use crate::protocol::entry_reports::EntryReports;
use crate::protocol::executed::{Done, LargeText, Place};
use crate::protocol::requests::Tracker;
use crate::protocol::state_query::NAME as STATE_QUERY;
use crate::sql::Reading;
use crate::sql::guard::{Marks, StreamedText};

/// Readers of a statement that is too large to buffer.
#[derive(Debug, Default)]
pub(super) struct LargeTextReaders {
    pub(super) flags: Option<StreamedText>,
    /// Reads what such a text does to the session.
    pub(super) effects: Option<Box<LargeText>>,
}

impl Relay {
    /// Notes what the message at the front, of which `seen` bytes are there, will do to the session. `ends`: it may end a
    /// transaction block.
    #[inline]
    pub(super) fn note_effects(&mut self, header: Header, seen: usize, ends: bool) {
        if header.tag != b'P' && !self.tracker.carries_out() {
            return;
        }
        let Relay { role, server, up, tracker, executed, evidence, entry_reports, .. } = self;
        let Some(server) = server else { return };
        let catalog = server.pass.as_ref().map(|pass| &pass.gate().catalog);
        if catalog.is_none() && server.reports {
            return;
        }
        let body = &up.unjudged()[HEADER_BYTES..seen];
        if *role != Role::Entry && header.tag == b'P' && statement_name(body) == STATE_QUERY {
            // The node where the client is asks what the session holds: the answer tells this gate too.
            entry_reports.observed_query = Some(Box::default());
        }
        let place = Place { ends_block: ends, answers: answers_until(tracker) };
        let prepared = tracker.prepared_mut();
        let Some(done) = executed.on_client_message(header.tag, body, place, catalog, prepared) else {
            return;
        };
        evidence.require_if(catalog.is_some() && done.may_weaken_commits());
        record(&done, *role, tracker, entry_reports);
    }

    /// Reads the next bytes of a text too large to be held. False: it must not go on.
    #[cold]
    pub(super) fn judge_streamed(&mut self, bytes: usize) -> bool {
        let Some(streamed) = &mut self.large_text.flags else { return true };
        let part = &self.up.unjudged()[..bytes];
        let marks = streamed.read(part);
        if let Some(reader) = &mut self.large_text.effects {
            reader.feed(part);
        }
        // What it mentions may be data: until the server has said what is set, commits wait for evidence.
        self.evidence.require_if(marks.has(Marks::SYNCHRONOUS_COMMIT));
        self.tracker.more_text(marks);
        true
    }

    /// Notes what a text does that was too large to be held.
    #[cold]
    pub(super) fn note_reading(&mut self, reading: Reading) {
        let Some(server) = &self.server else { return };
        let catalog = server.pass.as_ref().map(|pass| &pass.gate().catalog);
        if catalog.is_none() && server.reports {
            return;
        }
        let place = Place { ends_block: true, answers: answers_until(&self.tracker) };
        let done = self.executed.on_large_text(reading, place, catalog);
        self.evidence.require_if(catalog.is_some() && done.may_weaken_commits());
        record(&done, self.role, &mut self.tracker, &mut self.entry_reports);
    }
}

/// How often ReadyForQuery comes until what was sent last is answered.
#[inline]
fn answers_until(tracker: &Tracker) -> usize {
    let (answers, batch) = tracker.outstanding();
    answers + usize::from(batch)
}

/// The entry node keeps the session's state; a remote gate reports to it.
#[inline]
fn record(done: &Done<'_>, role: Role, tracker: &mut Tracker, reports: &mut EntryReports) {
    match role {
        Role::Gate { .. } => reports.on_executed(done),
        Role::Entry if done.unread => tracker.state_mut().executed_unread(done.reading),
        Role::Entry => tracker.state_mut().executed(done.reading),
    }
}
