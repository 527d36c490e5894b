//! Remembers the client's successful Parse messages, to prepare them again on another backend.

use super::commit_outcome::StatementKind;
use super::descriptions::{RowType, StatementDescription};
use super::settings::ReadingStyle;
use super::sql_prepared::SqlPreparedRows;
use crate::codec::header::c_string;
use crate::sql::{self, Catalog, Effects};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::LazyLock;

/// Limits for remembered statements. A session that exceeds them cannot move until it discards them all.
const MAX_STATEMENTS: usize = 1024;
const MAX_STATEMENT_BYTES: usize = 512 * 1024;
/// A gate sees the statements of all clients that share the backend, and some that await closing.
const GATE_FACTOR: usize = 8;

/// Capacity that the empty buffer keeps.
const IDLE_UNNAMED_BYTES: usize = 2 * 1024;
/// A longer text is not remembered for the unnamed statement.
const MAX_UNNAMED_BYTES: usize = 32 * 1024;

/// What Postgres keeps of a statement's name (`NAMEDATALEN` - 1).
const MAX_NAME_BYTES: usize = 63;

/// A statement that exists on the backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The body of the Parse message that made it. Declares all parameter types once they are known.
    pub body: Box<[u8]>,
    /// The row type that it had then.
    pub rows: Option<RowType>,
    /// How its literals were read.
    pub style: ReadingStyle,
    /// Cached effects and their catalog version.
    pub effects: Option<(u64, Effects)>,
}

impl Prepared {
    /// The statement's text, followed by its parameter types.
    pub fn text(&self) -> &[u8] {
        c_string(&self.body).map_or(&[], |(_, text)| text)
    }

    /// Whether preparing it under `style` gives its literals their original meaning.
    pub fn means_the_same_in(&self, style: &ReadingStyle) -> bool {
        self.style == *style || ReadingStyle::is_without_effect_on(self.text())
    }
}

/// By the client's names. Includes the unnamed statement only while a later batch may bind it.
pub type StatementTexts = BTreeMap<Box<[u8]>, Prepared>;

/// A Parse that was sent and not answered.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pending {
    /// Index among the session's Parse messages.
    number: u32,
    name: Box<[u8]>,
    statement: Prepared,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreparedStatements {
    statements: StatementTexts,
    bytes: usize,
    /// The unnamed statement's Parse body until its batch binds it. Reused, because most clients send one per
    /// statement.
    unnamed: Vec<u8>,
    unnamed_rows: Option<RowType>,
    /// Restored statements whose copy may be missing or have another row type.
    unchecked: BTreeSet<Box<[u8]>>,
    /// The one of them that is being checked.
    checking: Option<Box<[u8]>>,
    pub sql_rows: SqlPreparedRows,
    pending: VecDeque<Pending>,
    pending_bytes: usize,
    parses_sent: u32,
    parses_answered: u32,
    /// The value of `parses_sent` at the last Sync.
    parses_synced: u32,
    /// The number of the latest unnamed Parse, until it is answered.
    unnamed_pending: Option<u32>,
    /// The limits were exceeded.
    too_many: bool,
    /// Statements have other names on the server.
    renames: bool,
    /// This is the gate's side of a remote session.
    at_gate: bool,
    /// How literals are read now.
    style: ReadingStyle,
    /// Parsed since the last ReadyForQuery, with their numbers.
    recent: Vec<(u32, Box<[u8]>)>,
    /// Values of `parses_sent` at which unanswered batches executed a statement that may change the style.
    restyled: Vec<u32>,
    /// The unnamed statement may change the style.
    unnamed_restyles: bool,
}

/// Whether executing that may change how literals are read.
fn may_restyle(text: &[u8]) -> bool {
    static NOTHING_DEFINED: LazyLock<Catalog> = LazyLock::new(Catalog::default);
    let text = c_string(text).map_or(text, |(text, _)| text);
    let reading = sql::analyse(text, Some(&NOTHING_DEFINED));
    reading.effects.has(Effects::ANY_SETTING)
        || !reading.named_by.is_empty()
        || reading.settings.iter().any(|name| ReadingStyle::has(name) || **name == *b"*")
}

impl PreparedStatements {
    /// Statements have other names on the server from now on.
    pub fn rename(&mut self) {
        self.renames = true;
    }

    /// Raises the limits by `GATE_FACTOR`.
    pub fn at_gate(mut self) -> PreparedStatements {
        self.at_gate = true;
        self
    }

    pub fn are_renamed(&self) -> bool {
        self.renames
    }

    /// Records a reported change in how literals are read.
    pub fn set_style(&mut self, style: ReadingStyle) {
        // PostgreSQL reports it only with ReadyForQuery, so some statements of the batch predate the change.
        let change = self.restyled.first().copied();
        let is_behind = |number: u32| change.is_none_or(|change| number.wrapping_sub(change) as i32 >= 0);
        for (_, name) in self.recent.iter().filter(|(number, _)| is_behind(*number)) {
            if let Some(statement) = self.statements.get_mut(name) {
                statement.style = style.clone();
            }
        }
        let pending = self.pending.iter_mut().filter(|pending| is_behind(pending.number));
        pending.for_each(|pending| pending.statement.style = style.clone());
        self.style = style;
    }

    pub fn style(&self) -> &ReadingStyle {
        &self.style
    }

    pub fn statements(&self) -> &StatementTexts {
        &self.statements
    }

    pub fn are_too_many(&self) -> bool {
        self.too_many
    }

    pub fn describe(&self) -> Option<String> {
        self.too_many.then(|| "more prepared statements than are remembered".to_owned())
    }

    /// Keeps only the statements that the backend lists.
    pub fn learn(&mut self, parsed: &BTreeSet<Box<[u8]>>) {
        let bytes = &mut self.bytes;
        self.statements.retain(|name, statement| {
            let stays = name.is_empty() || parsed.contains(&name[..name.len().min(MAX_NAME_BYTES)]);
            if !stays {
                *bytes -= statement.body.len();
            }
            stays
        });
        self.unchecked.retain(|name| self.statements.contains_key(name));
    }

    /// Fixes the types of the statement that the server has just prepared.
    pub fn described(&mut self, description: &StatementDescription) {
        let name = &*description.name;
        let declared = |text: &[u8]| [name, b"\0", &description.declare_in(text)].concat();
        if let Some(statement) = self.statements.get_mut(name) {
            let body = declared(statement.text());
            self.bytes = self.bytes - statement.body.len() + body.len();
            (statement.body, statement.rows) = (body.into(), description.rows);
        } else if name.is_empty() && !self.unnamed.is_empty() {
            (self.unnamed, self.unnamed_rows) = (declared(&self.unnamed[1..]), description.rows);
        }
    }

    /// All statements were prepared on a new backend, except those that `failed`.
    pub fn restored(&mut self, failed: &[Box<[u8]>]) {
        // The client's own Parse of the unnamed statement may have failed too.
        if failed.iter().any(|name| name.is_empty()) {
            self.close(b"");
        }
        let unchecked = self
            .statements
            .iter()
            .filter(|(name, statement)| statement.rows.is_some() || failed.contains(name));
        self.unchecked = unchecked.map(|(name, _)| name.clone()).collect();
    }

    #[inline]
    pub fn has_unchecked(&self) -> bool {
        !self.unchecked.is_empty()
    }

    /// The statement, if its copy needs a check and no Parse in flight gives its name to another.
    pub fn unchecked(&self, name: &[u8]) -> Option<&Prepared> {
        let is_so =
            self.unchecked.contains(name) && !self.pending.iter().any(|pending| *pending.name == *name);
        self.statements.get(name).filter(|_| is_so)
    }

    pub fn begin_check(&mut self, name: &[u8]) {
        self.checking = Some(name.into());
    }

    pub fn end_check(&mut self, has_passed: bool) {
        if let Some(name) = self.checking.take().filter(|_| has_passed) {
            self.unchecked.remove(&name);
        }
    }

    /// Counts a Parse that is sent, and returns its number.
    pub fn count_parse(&mut self) -> u32 {
        let number = self.parses_sent;
        self.parses_sent = number.wrapping_add(1);
        number
    }

    /// Records a Parse. `whole`: `body` is complete.
    pub fn prepare(&mut self, name: &[u8], body: &[u8], whole: bool) {
        let number = self.count_parse();
        if name.is_empty() {
            self.close(b"");
            self.unnamed.clear();
            (self.unnamed_rows, self.unnamed_pending) = (None, Some(number));
            self.unnamed_restyles =
                self.has_parsed() && c_string(body).is_some_and(|(_, text)| may_restyle(text));
            // In a pooled session `StatementNames` remembers it instead.
            if whole && !self.renames && body.len() <= MAX_UNNAMED_BYTES {
                self.unnamed.extend_from_slice(body);
            }
            return;
        }
        let count = self.statements.len() + self.pending.len();
        let bytes = self.bytes + self.pending_bytes + body.len();
        let factor = if self.at_gate { GATE_FACTOR } else { 1 };
        if whole && count < factor * MAX_STATEMENTS && bytes <= factor * MAX_STATEMENT_BYTES {
            self.pending_bytes += body.len();
            let statement =
                Prepared { body: body.into(), rows: None, style: self.style.clone(), effects: None };
            self.pending.push_back(Pending { number, name: name.into(), statement });
        } else {
            self.too_many = true;
        }
    }

    /// Whether the Parse that was sent last is remembered, if the server takes it.
    pub fn remembers_last(&self) -> bool {
        self.pending.back().is_some_and(|last| last.number.wrapping_add(1) == self.parses_sent)
    }

    fn next_pending(&mut self) -> Option<Pending> {
        let pending = self.pending.pop_front()?;
        self.pending_bytes -= pending.statement.body.len();
        Some(pending)
    }

    /// A named statement was parsed in a batch that is not answered.
    #[inline]
    fn has_parsed(&self) -> bool {
        !self.pending.is_empty() || !self.recent.is_empty()
    }

    /// A statement was bound.
    pub fn bind(&mut self, name: &[u8]) {
        let restyles = self.has_parsed()
            && match name {
                b"" => self.unnamed_restyles,
                _ => self.get(name).is_some_and(|statement| may_restyle(statement.text())),
            };
        if restyles {
            self.restyled.push(self.parses_sent);
        }
        // Nearly every client parses the unnamed statement again before its next use.
        if name.is_empty() {
            self.unnamed.clear();
            self.unnamed.shrink_to(IDLE_UNNAMED_BYTES);
        }
    }

    /// Keeps an unnamed statement that the batch parsed but did not bind. Go's pq waits for the reply in
    /// between, when the backend may change.
    pub fn end_batch(&mut self) {
        self.parses_synced = self.parses_sent;
        if self.unnamed.is_empty() {
            return;
        }
        let body = std::mem::take(&mut self.unnamed);
        if self.bytes + self.pending_bytes + body.len() <= MAX_STATEMENT_BYTES {
            self.bytes += body.len();
            let (rows, style) = (self.unnamed_rows, self.style.clone());
            let statement = Prepared { body: body.into(), rows, style, effects: None };
            self.statements.insert(Box::default(), statement);
        }
    }

    /// `ParseComplete`.
    #[inline]
    pub fn parse_complete(&mut self) {
        let number = self.parses_answered;
        self.parses_answered = number.wrapping_add(1);
        self.unnamed_pending.take_if(|pending| *pending == number);
        if self.pending.front().is_some_and(|first| first.number == number)
            && let Some(Pending { name, statement, .. }) = self.next_pending()
        {
            self.recent.push((number, name.clone()));
            self.insert(name, statement);
        }
    }

    pub(crate) fn insert(&mut self, name: Box<[u8]>, statement: Prepared) {
        self.close(&name);
        self.bytes += statement.body.len();
        self.statements.insert(name, statement);
    }

    /// The names whose Parse is not answered yet.
    pub(crate) fn pending_names(&self) -> impl Iterator<Item = &[u8]> {
        self.pending.iter().map(|pending| &*pending.name)
    }

    /// `ReadyForQuery`.
    #[inline]
    pub fn ready(&mut self) {
        if !self.recent.is_empty() {
            self.recent = Vec::new();
        }
        if !self.restyled.is_empty() {
            let answered = self.parses_answered;
            self.restyled.retain(|sent| sent.wrapping_sub(answered) as i32 > 0);
        }
    }

    /// Whether a Parse of that name in an earlier batch is unanswered, so that the name's meaning is open.
    pub fn is_undecided(&self, name: &[u8]) -> bool {
        let is_earlier = |number: u32| self.parses_synced.wrapping_sub(number) as i32 > 0;
        let latest = match name {
            b"" => self.unnamed_pending,
            _ => self.pending.iter().rev().find(|pending| *pending.name == *name).map(|found| found.number),
        };
        latest.is_some_and(is_earlier)
    }

    /// How many Parse messages were sent: a Sync remembers it.
    pub fn parses_sent(&self) -> u32 {
        self.parses_sent
    }

    /// How many of them are answered.
    pub fn parses_answered(&self) -> u32 {
        self.parses_answered
    }

    /// A named statement, if it is remembered or on its way.
    pub fn get(&self, name: &[u8]) -> Option<&Prepared> {
        let pending = self.pending.iter().rev().find(|p| *p.name == *name).map(|p| &p.statement);
        pending.or_else(|| self.statements.get(name))
    }

    pub fn get_mut(&mut self, name: &[u8]) -> Option<&mut Prepared> {
        let pending = self.pending.iter_mut().rev().find(|p| *p.name == *name).map(|p| &mut p.statement);
        match pending {
            Some(pending) => Some(pending),
            None => self.statements.get_mut(name),
        }
    }

    pub fn kind(&self, name: &[u8]) -> StatementKind {
        self.get(name).map_or(StatementKind::Other, |statement| StatementKind::of(statement.text()))
    }

    /// A Sync that followed `parses_sent` Parse messages was answered. The unanswered ones among them failed.
    #[inline]
    pub fn synced(&mut self, parses_sent: u32) {
        self.parses_answered = parses_sent;
        while self.pending.front().is_some_and(|first| (parses_sent.wrapping_sub(first.number) as i32) > 0) {
            self.next_pending();
        }
        if self.unnamed_pending.take_if(|number| (parses_sent.wrapping_sub(*number) as i32) > 0).is_some() {
            self.close(b"");
        }
    }

    /// The client's Close, which also applies to a statement whose Parse is in flight.
    pub fn close_sent(&mut self, name: &[u8]) {
        self.close(name);
        let bytes = &mut self.pending_bytes;
        self.pending.retain(|pending| {
            let stays = *pending.name != *name;
            *bytes -= if stays { 0 } else { pending.statement.body.len() };
            stays
        });
    }

    pub fn close(&mut self, name: &[u8]) {
        if let Some(statement) = self.statements.remove(name) {
            self.bytes -= statement.body.len();
            self.unchecked.remove(name);
        }
    }

    /// DISCARD ALL or DEALLOCATE ALL completed. Parse messages sent after it stay pending.
    pub fn clear(&mut self) {
        self.statements.clear();
        self.unchecked.clear();
        self.sql_rows = SqlPreparedRows::default();
        self.bytes = 0;
        self.too_many = false;
    }

    /// Forgets Parse messages that were undelivered or lost with the backend.
    pub fn forget_pending(&mut self) {
        self.pending.clear();
        self.pending_bytes = 0;
        self.parses_sent = 0;
        self.parses_answered = 0;
        (self.parses_synced, self.unnamed_pending) = (0, None);
        self.restyled.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(prepared: &PreparedStatements) -> Vec<Vec<u8>> {
        prepared.statements().keys().map(|name| name.to_vec()).collect()
    }

    #[test]
    fn a_statement_is_remembered_once_the_server_has_it() {
        let mut prepared = PreparedStatements::default();
        prepared.prepare(b"", b"unnamed", true);
        prepared.prepare(b"a", b"one", true);
        prepared.parse_complete();
        assert!(names(&prepared).is_empty(), "that was the unnamed one");
        prepared.parse_complete();
        assert_eq!(names(&prepared), [b"a"]);
        // The second of three fails, and what is behind it up to the Sync is skipped.
        for name in [b"b", b"c", b"d"] {
            prepared.prepare(name, b"x", true);
        }
        let sync = prepared.parses_sent();
        prepared.prepare(b"e", b"x", true);
        prepared.parse_complete();
        prepared.synced(sync);
        prepared.parse_complete();
        assert_eq!(names(&prepared), [b"a", b"b", b"e"]);
        let listed = |all: &[&[u8]]| all.iter().map(|name| (*name).into()).collect();
        prepared.learn(&listed(&[b"a", b"e"]));
        assert_eq!(names(&prepared), [b"a", b"e"], "DEALLOCATE b");
        prepared.close(b"a");
        assert_eq!((names(&prepared), prepared.bytes), (vec![b"e".to_vec()], 1));
        // Postgres keeps the beginning of a long name.
        let long = [b'n'; 70];
        prepared.prepare(&long, b"x", true);
        prepared.parse_complete();
        prepared.learn(&listed(&[b"e", &long[..63]]));
        assert_eq!(names(&prepared).len(), 2);
        // What is sent behind DISCARD ALL is not discarded.
        prepared.prepare(b"f", b"x", true);
        prepared.clear();
        prepared.parse_complete();
        assert_eq!(names(&prepared), [b"f"]);
    }

    #[test]
    fn exceeding_the_limits_is_reported() {
        let mut prepared = PreparedStatements::default();
        for i in 0..=MAX_STATEMENTS {
            prepared.prepare(format!("s{i}").as_bytes(), b"", true);
            prepared.parse_complete();
        }
        assert_eq!(prepared.describe().as_deref(), Some("more prepared statements than are remembered"));
        prepared.clear();
        assert!(prepared.describe().is_none());
    }

    #[test]
    fn a_statement_keeps_the_style_in_which_it_was_read() {
        let style = |zone: &[u8]| {
            let mut params = crate::protocol::params::Params::default();
            params.set(b"TimeZone", zone);
            ReadingStyle::of(&params)
        };
        let mut prepared = PreparedStatements::default();
        prepared.set_style(style(b"UTC"));
        prepared.prepare(b"a", b"a\0select '1'\0", true);
        prepared.parse_complete();
        prepared.ready();
        prepared.prepare(b"b", b"b\0select '1'\0", true);
        prepared.set_style(style(b"CET"));
        prepared.parse_complete();
        assert_eq!(prepared.get(b"a").map(|s| &s.style), Some(&style(b"UTC")));
        assert_eq!(prepared.get(b"b").map(|s| &s.style), Some(&style(b"CET")), "in the same batch");
        prepared.ready();
        // Parse, change, Parse: PostgreSQL reports the change after both.
        for change in [&b"\0set timezone = 'UTC'\0"[..], b"\0select set_config($1, $2, false)\0"] {
            prepared.set_style(style(b"CET"));
            prepared.prepare(b"before", b"before\0select '1'\0", true);
            prepared.bind(b"before");
            prepared.prepare(b"", change, true);
            prepared.bind(b"");
            prepared.prepare(b"behind", b"behind\0select '1'\0", true);
            (0..3).for_each(|_| prepared.parse_complete());
            prepared.set_style(style(b"UTC"));
            prepared.ready();
            assert_eq!(prepared.get(b"before").map(|s| &s.style), Some(&style(b"CET")));
            assert_eq!(prepared.get(b"behind").map(|s| &s.style), Some(&style(b"UTC")));
            assert!(prepared.restyled.is_empty());
        }
    }
}
