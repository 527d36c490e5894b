//! Inserts the messages of [`crate::protocol::descriptions`], and hides their replies.

use super::{Relay, RelaySide};
use crate::codec::frontend::{is_all_text, used_statement};
use crate::codec::header::{HEADER_BYTES, Header, c_string, peek};
use crate::codec::reply::message;
use crate::protocol::descriptions::{
    ParseToDescribe, RowCheck, put_describe, put_failure, put_marker, put_replacement,
};
use crate::sql::named::is_fetch;

impl Relay {
    /// Whether the next message, which the tracker has seen, is a Parse that may have to be repeated elsewhere.
    #[inline]
    pub(super) fn parse_to_describe(&self, header: Header) -> Option<ParseToDescribe> {
        if header.tag != b'P' || self.role != RelaySide::Entry {
            return None;
        }
        let (parse, behind) = self.up.unprocessed().split_at(header.total);
        let (name, text) = c_string(&parse[HEADER_BYTES..])?;
        let next = peek(behind).ok().flatten();
        let next = next.and_then(|next| Some((next.tag, behind.get(HEADER_BYTES..next.total)?)));
        let next = next.filter(|(tag, body)| used_statement(*tag, body) == Some(name));
        let is_wanted = match next {
            _ if !name.is_empty() => self.tracker.prepared().remembers_last(),
            // Most clients bind the unnamed statement once, so only a pool remembers it beyond that. Text cannot be
            // misread, which spares nearly all of them the Describe.
            Some((b'B', bind)) => self.pooling.names.is_some() && !is_all_text(bind),
            _ => true,
        };
        is_wanted.then(|| ParseToDescribe {
            name: name.into(),
            is_described_by_client: matches!(next, Some((b'D', _))),
            has_fixed_rows: !is_fetch(text),
        })
    }

    /// Has the Parse that was just forwarded described.
    pub(super) fn describe(&mut self, parse: ParseToDescribe) {
        if !parse.is_described_by_client {
            let serial = self.pooling.names.as_ref().and_then(|naming| naming.serial_in_flight(&parse.name));
            let mut out = Vec::new();
            match serial {
                Some(serial) => put_describe(&mut out, &serial.name()),
                None => put_describe(&mut out, &parse.name),
            }
            self.insert_up(&out);
        }
        let number = self.tracker.prepared().parses_sent().wrapping_sub(1);
        self.tracker.descriptions_mut().learn(number, parse);
    }

    /// Starts a check if the next message is the first use of a restored statement. `begins`: no other request is in
    /// flight. A pooled session's copies are checked when its messages are renamed.
    #[inline]
    pub(super) fn check_restored(&mut self, header: Header, begins: bool) {
        let prepared = self.tracker.prepared();
        if !prepared.has_unchecked() {
            return;
        }
        let Some(name) = used_statement(header.tag, self.up.front_body(header)) else { return };
        let Some(statement) = prepared.unchecked(name) else { return };
        // The schema may have changed since the restore, even back. A new copy shows that, but must not replace
        // another statement of that name, nor read the literals in another way.
        let replaces = begins
            && !self.tracker.state().may_have_changed_statements()
            && statement.means_the_same_in(prepared.style());
        let mut out = Vec::new();
        if replaces {
            put_replacement(&mut out, name, statement.text());
        } else {
            put_marker(&mut out);
        }
        put_describe(&mut out, name);
        let (number, rows) = (prepared.parses_sent(), statement.rows);
        self.tracker.prepared_mut().begin_check(name);
        self.tracker.descriptions_mut().check(number, rows, header.tag);
        for more in 0..=u32::from(replaces) {
            self.tracker.prepare_ours(number.wrapping_add(more));
        }
        self.insert_up(&out);
    }

    /// Starts a check if the next message is this backend's first use of a statement of SQL PREPARE, and says so.
    #[inline]
    pub(super) fn check_sql_prepared(&mut self, header: Header) -> bool {
        if self.role != RelaySide::Entry || !self.tracker.state().may_have_prepares() {
            return false;
        }
        let (body, prepared) = (self.up.front_body(header), self.tracker.prepared_mut());
        match header.tag {
            b'Q' => prepared.sql_rows.on_sql(body),
            b'P' => prepared.sql_rows.on_sql(c_string(body).map_or(body, |(_, text)| text)),
            _ => {}
        }
        let Some(name) = used_statement(header.tag, body) else { return false };
        // A session with too many statements is not moved, and an unknown name may be one of those.
        let is_parsed = name.is_empty() || prepared.get(name).is_some() || prepared.are_too_many();
        if is_parsed || prepared.sql_rows.is_checked(name) {
            return false;
        }
        let (number, rows) = (prepared.parses_sent(), prepared.sql_rows.begin_check(name));
        let mut out = Vec::new();
        put_marker(&mut out);
        put_describe(&mut out, name);
        self.tracker.descriptions_mut().check(number, rows, header.tag);
        self.tracker.prepare_ours(number);
        self.insert_up(&out);
        true
    }

    /// Whether the client's next message must wait for a check or a Parse. The server's reply wakes the session.
    #[inline]
    pub(super) fn waits_for_statement(&mut self, header: Header) -> bool {
        self.tracker.descriptions().is_checking() && self.poll_row_check()
            || self.tracker.awaits_parse(header.tag, self.up.front_body(header))
    }

    #[cold]
    fn poll_row_check(&mut self) -> bool {
        let is_skipped = self.tracker.skips_batch();
        let check = self.tracker.descriptions_mut().poll_check(is_skipped);
        let mut out = Vec::new();
        match check {
            RowCheck::NeedsFlush => message(&mut out, b'H', |_| {}),
            RowCheck::Failed => put_failure(&mut out),
            RowCheck::Waits | RowCheck::Passed(_) => {}
        }
        if !out.is_empty() {
            self.insert_up(&out);
        }
        let rows = match check {
            RowCheck::NeedsFlush | RowCheck::Waits => return true,
            RowCheck::Passed(rows) => Some(rows),
            RowCheck::Failed => None,
        };
        self.tracker.prepared_mut().sql_rows.end_check(rows);
        match &mut self.pooling.names {
            Some(naming) => naming.end_check(rows.is_some()),
            None => self.tracker.prepared_mut().end_check(rows.is_some()),
        }
        false
    }

    /// Reads a whole message of the server, and returns whether the client must not get it.
    #[inline]
    pub(super) fn consume_description(&mut self, header: Header) -> bool {
        if !self.tracker.descriptions().expects_reply() {
            return false;
        }
        if let Some(parameters) = self.tracker.descriptions().parameters_before(header.tag) {
            self.down.insert(&parameters);
        }
        let body = &self.down.unprocessed()[HEADER_BYTES..header.total];
        let (is_hidden, learnt) = self.tracker.descriptions_mut().on_server_message(header.tag, body);
        match (learnt, &mut self.pooling.names) {
            (Some(description), Some(naming)) => naming.described(&description),
            (Some(description), None) => self.tracker.prepared_mut().described(&description),
            (None, _) => {}
        }
        is_hidden
    }

    fn insert_up(&mut self, messages: &[u8]) {
        self.up.insert(messages);
        self.sent_up += messages.len() as u64;
    }
}
