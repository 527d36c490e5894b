//! Derives the effects of requests on their session from statement texts and the catalog. Runs on the
//! primary's node.
//!
//! Effects count at Query or Bind, not when a statement is prepared.

use super::prepared::PreparedStatements;
use crate::codec::frontend::bound_value;
use crate::codec::gate_message::EffectsReport;
use crate::codec::header::{HEADER_BYTES, c_string};
use crate::known_catalog::{DdlGuard, KnownCatalog, PresumedCatalog};
use crate::sql::named::{self, PreparedReference, Verb};
use crate::sql::{self, ANY_VARIABLE, Effects, StreamingAnalyser, TextAnalysis};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The highest built-in function OID of PostgreSQL 15, and the functions that are volatile or run a query
/// (`pg_proc.dat`). Large object functions are omitted, being transactional. All others leave the session
/// unchanged.
const LAST_KNOWN_CALL: u32 = 6272;
#[rustfmt::skip]
const VOLATILE_CALLS: [u32; 236] = [
    3, 274, 275, 315, 330, 331, 332, 333, 334, 335, 338, 817, 1065, 1137, 1250, 1291, 1294, 1371, 1574, 1575, 1576,
    1598, 1599, 1644, 1645, 1646, 1647, 1648, 1649, 1650, 1651, 1652, 1653, 1654, 1655, 1765, 2078, 2096, 2137,
    2168, 2171, 2172, 2230, 2274, 2282, 2286, 2307, 2322, 2323, 2324, 2325, 2332, 2559, 2561, 2621, 2622, 2623,
    2624, 2625, 2626, 2649, 2739, 2848, 2849, 2852, 2880, 2881, 2882, 2883, 2884, 2885, 2886, 2887, 2888, 2889,
    2890, 2891, 2892, 2923, 2924, 2925, 2926, 2927, 2928, 2929, 2930, 2933, 2934, 2935, 2936, 2937, 2938, 2997,
    2998, 3036, 3037, 3038, 3039, 3040, 3041, 3042, 3043, 3044, 3045, 3046, 3047, 3048, 3071, 3072, 3073, 3086,
    3089, 3090, 3091, 3092, 3093, 3094, 3095, 3096, 3098, 3293, 3295, 3296, 3297, 3307, 3313, 3314, 3329, 3330,
    3353, 3354, 3360, 3376, 3378, 3401, 3423, 3425, 3432, 3436, 3441, 3442, 3443, 3444, 3445, 3448, 3577, 3578,
    3581, 3582, 3583, 3584, 3586, 3587, 3588, 3589, 3590, 3591, 3684, 3685, 3689, 3690, 3752, 3753, 3775, 3776,
    3777, 3779, 3780, 3782, 3783, 3784, 3785, 3786, 3789, 3800, 3801, 3809, 3810, 3819, 3820, 3821, 3826, 3827,
    3828, 3830, 3878, 3935, 3936, 3952, 3999, 4014, 4032, 4083, 4099, 4100, 4101, 4220, 4221, 4222, 4223, 4224,
    4390, 4391, 4543, 4545, 4546, 4547, 4548, 5029, 5030, 5031, 5052, 5066, 6003, 6004, 6006, 6007, 6008, 6009,
    6010, 6011, 6012, 6013, 6014, 6168, 6170, 6224, 6230, 6232, 6241, 6248, 6249, 6250, 6270, 6271, 6272,
];

fn is_harmless_call(function: u32) -> bool {
    function <= LAST_KNOWN_CALL && VOLATILE_CALLS.binary_search(&function).is_err()
}

/// Prefix of the names of the proxy's own statements.
pub const PROXY_NAME_PREFIX: &[u8] = b"\x01quorate";

/// Limits for remembered texts of SQL PREPARE. The effects of others are unknown.
const MAX_BY_SQL: usize = 256;
const MAX_BY_SQL_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, Default)]
pub struct MessagePosition {
    /// It may end a transaction block.
    pub ends_block: bool,
    /// ReadyForQuery messages due until it is answered.
    pub answers: usize,
}

#[derive(Debug, Default)]
struct Reader {
    /// `standard_conforming_strings`
    standard_strings: bool,
    /// Set if the transaction ran DDL, which the cached catalog lacks: the variables that it mentioned.
    defined: Option<Vec<Box<[u8]>>>,
    /// The [basis](PresumedCatalog::basis) by which all of that DDL is plain.
    defined_on: Option<u64>,
    /// The basis on which the last text with DDL was read.
    read_on: Option<u64>,
}

impl Reader {
    /// Returns the text's effects and whether the catalog was unknown.
    fn read(&mut self, text: &[u8], catalog: Option<&Arc<KnownCatalog>>) -> (TextAnalysis, bool) {
        let read = if self.standard_strings { sql::analyse_standard } else { sql::analyse };
        let text = c_string(text).map_or(text, |(text, _)| text);
        let presumed = || catalog.map(|catalog| catalog.presumed()).unwrap_or_default();
        let mut used = catalog.and_then(|catalog| catalog.current().1).filter(|_| self.defined.is_none());
        let (mut reading, mut unread) = (read(text, used.as_deref()), false);
        if used.is_none() && reading.effects == Effects::UNKNOWN {
            let presumed = presumed();
            reading = read(text, Some(used.insert(Arc::clone(&presumed.catalog))));
            reading.effects = reading.effects.with(Effects::SEQUENCE);
            unread = !self.can_rely_on(&presumed);
        }
        if reading.effects.has(Effects::DEFINES) {
            reading.mentions = sql::mentioned(text);
            let presumed = presumed();
            if sql::uses_any_variable(text, &presumed.catalog) {
                reading.mentions.push(ANY_VARIABLE.into());
            }
            self.read_on =
                presumed.basis.filter(|_| used.is_some_and(|used| Arc::ptr_eq(&used, &presumed.catalog)));
        }
        unread |= reading.uses_new_objects;
        if unread {
            self.presume(&mut reading, catalog);
        }
        (reading, unread)
    }

    /// Whether the catalog lacks nothing but sequences, also of what this transaction has defined.
    fn can_rely_on(&self, presumed: &PresumedCatalog) -> bool {
        presumed.basis.is_some() && (self.defined.is_none() || self.defined_on == presumed.basis)
    }

    /// Assumes that the statement set every variable that a database object may set.
    #[cold]
    fn presume(&self, reading: &mut TextAnalysis, catalog: Option<&Arc<KnownCatalog>>) {
        let presumed = catalog.map(|catalog| catalog.presumed()).unwrap_or_default();
        let of_text = if reading.uses_new_objects { &reading.mentions[..] } else { &[] };
        for name in presumed.variables.iter().chain(self.defined.iter().flatten()).chain(of_text) {
            if **name == *ANY_VARIABLE {
                // Unnamed custom variables cannot be queried, so the session stays on its backend.
                reading.effects = reading.effects.with(Effects::ANY_SETTING);
            } else if !reading.settings.contains(name) {
                reading.settings.push(name.clone());
            }
        }
    }

    fn defines(&mut self, mentions: Vec<Box<[u8]>>, is_plain: bool) {
        let is_first = self.defined.is_none();
        self.defined_on = self.read_on.filter(|_| is_plain && (is_first || self.defined_on == self.read_on));
        let all = self.defined.get_or_insert_default();
        all.extend(mentions);
        all.sort_unstable();
        all.dedup();
    }
}

/// Limits for the variables that a large text mentions: their number, and the length of one mention.
const MAX_MENTIONS: usize = 256;
const MENTION_BYTES: usize = 300;

impl EffectsReport {
    pub fn is_nothing(&self) -> bool {
        self.effects == 0 && self.placeholders.is_empty() && !self.unread
    }

    pub fn add(&mut self, done: &Execution<'_>) {
        self.effects |= done.reading.effects.bits();
        self.unread |= done.unread;
        for (all, more) in [
            (&mut self.settings, &done.reading.settings),
            (&mut self.placeholders, &done.reading.placeholders),
        ] {
            if !more.iter().all(|name| sql::add_name(all, name)) {
                self.effects |= Effects::ANY_SETTING.bits();
            }
        }
    }

    pub fn reading(self) -> TextAnalysis {
        let EffectsReport { effects, settings, placeholders, unread: _ } = self;
        TextAnalysis {
            effects: Effects::from_bits(effects),
            settings,
            placeholders,
            ..TextAnalysis::default()
        }
    }
}

/// The effects of one executed statement.
#[derive(Debug)]
pub struct Execution<'a> {
    pub reading: &'a TextAnalysis,
    /// The catalog was unknown, so `reading` rests on the presumed one.
    pub unread: bool,
}

impl Execution<'_> {
    pub fn is_nothing(&self) -> bool {
        let TextAnalysis { effects, settings, placeholders, .. } = self.reading;
        effects.is_none() && settings.is_empty() && placeholders.is_empty() && !self.unread
    }

    /// Commits that follow may not wait for the quorum, or the warning that they did not may be hidden.
    pub fn may_weaken_commits(&self) -> bool {
        let weakens = |name: &[u8]| matches!(name, b"synchronous_commit" | b"client_min_messages");
        self.unread
            || self.reading.effects.has(Effects::ANY_SETTING)
            || self.reading.settings.iter().any(|name| weakens(name))
    }
}

/// Reads, part by part, a text that is too large to buffer.
#[derive(Debug)]
pub struct LargeText {
    /// Bytes of the message before its text.
    skip: usize,
    ended: bool,
    reader: StreamingAnalyser,
    /// Variables mentioned, in case the text is DDL. `last` keeps the tail, where a mention may begin.
    mentions: Vec<Box<[u8]>>,
    last: Vec<u8>,
}

impl LargeText {
    /// `message`: its beginning, with the header.
    pub fn new(message: &[u8], catalog: Option<&Arc<KnownCatalog>>) -> LargeText {
        let body = message.get(HEADER_BYTES..).unwrap_or_default();
        let name = if message.first() == Some(&b'P') {
            c_string(body).map_or(0, |(name, _)| name.len() + 1)
        } else {
            0
        };
        let known = catalog.map(|catalog| catalog.presumed());
        let known = known.map(|presumed| Arc::clone(&presumed.catalog)).unwrap_or_default();
        let reader = StreamingAnalyser::new(Some(known));
        LargeText { skip: HEADER_BYTES + name, ended: false, reader, mentions: Vec::new(), last: Vec::new() }
    }

    pub fn feed(&mut self, part: &[u8]) {
        let skipped = self.skip.min(part.len());
        self.skip -= skipped;
        let part = &part[skipped..];
        if !self.ended {
            let text = c_string(part).map_or(part, |(text, _)| text);
            self.ended = text.len() < part.len();
            self.reader.feed(text);
            self.last.extend_from_slice(text);
            for name in sql::mentioned(&self.last) {
                if self.mentions.len() < MAX_MENTIONS && !self.mentions.contains(&name) {
                    self.mentions.push(name);
                }
            }
            self.last.drain(..self.last.len().saturating_sub(MENTION_BYTES));
        }
    }

    pub fn finish(self) -> TextAnalysis {
        let mut reading = self.reader.finish();
        // The catalog may have changed while the text arrived.
        reading.is_plain_ddl = false;
        if reading.effects.has(Effects::DEFINES) {
            reading.mentions = self.mentions;
        }
        reading
    }
}

#[derive(Debug, Default)]
pub struct EffectsTracker {
    reader: Reader,
    /// Effects of the current message.
    now: TextAnalysis,
    /// Catalog version and effects of the unnamed statement. Survives a change of backend, as the statement
    /// does.
    unnamed: Option<Box<(u64, TextAnalysis, bool)>>,
    /// Combined effects of the statements that exceed the limits for remembering.
    beyond: Option<Box<TextAnalysis>>,
    /// Texts of SQL PREPARE by name.
    by_sql: BTreeMap<Box<[u8]>, Box<[u8]>>,
    /// Held during DDL or its commit, for `defined_after` more replies.
    defining: Option<DdlGuard>,
    defined_after: usize,
}

impl EffectsTracker {
    /// Records `standard_conforming_strings`.
    pub fn has_standard_strings(&mut self, standard: bool) {
        self.reader.standard_strings = standard;
    }

    /// Returns the message's effects, if it has any.
    #[inline]
    pub fn on_client_message(
        &mut self,
        tag: u8,
        body: &[u8],
        place: MessagePosition,
        catalog: Option<&Arc<KnownCatalog>>,
        prepared: &mut PreparedStatements,
    ) -> Option<Execution<'_>> {
        let unread = match tag {
            b'Q' => {
                let (reading, unread) = self.read(body, catalog, prepared);
                self.now = reading;
                unread
            }
            // The entry node's own queries. Clients cannot use these names.
            b'P' if body.starts_with(PROXY_NAME_PREFIX) => return None,
            b'B' if c_string(body).is_some_and(|(_, rest)| rest.starts_with(PROXY_NAME_PREFIX)) => {
                return None;
            }
            b'P' => {
                if body.first() == Some(&0) {
                    let number = number_of(catalog);
                    let (reading, unread) = self.read(&body[1..], catalog, prepared);
                    **self.unnamed.get_or_insert_default() = (number, reading, unread);
                } else if !prepared.remembers_last() {
                    let text = c_string(body).map_or(body, |(_, text)| text);
                    let (reading, _) = self.read(text, catalog, prepared);
                    let beyond = self.beyond.get_or_insert_default();
                    beyond.effects = beyond.effects.with(reading.effects);
                    beyond.settings.extend(reading.settings);
                    beyond.placeholders.extend(reading.placeholders);
                    if !reading.named_by.is_empty() {
                        beyond.effects = beyond.effects.with(Effects::ANY_SETTING);
                    }
                }
                return None;
            }
            b'B' => self.bind(body, catalog, prepared),
            b'F' => {
                let function = body.first_chunk::<4>().map(|oid| u32::from_be_bytes(*oid));
                if function.is_some_and(is_harmless_call) {
                    return None;
                }
                self.now = TextAnalysis { effects: Effects::UNKNOWN, ..TextAnalysis::default() };
                false
            }
            _ => return None,
        };
        self.note_definitions(place, catalog, unread);
        let done = Execution { reading: &self.now, unread };
        (!done.is_nothing()).then_some(done)
    }

    /// Invalidates the shared catalog when DDL runs or commits.
    fn note_definitions(
        &mut self,
        place: MessagePosition,
        catalog: Option<&Arc<KnownCatalog>>,
        unread: bool,
    ) {
        let defines = self.now.effects.has(Effects::DEFINES);
        if defines {
            self.reader.defines(std::mem::take(&mut self.now.mentions), self.now.is_plain_ddl && !unread);
        }
        if let Some(mentions) = &self.reader.defined
            && (defines || place.ends_block)
        {
            self.defining = catalog.map(|catalog| catalog.define(mentions, self.reader.defined_on));
            self.defined_after = place.answers;
        }
    }

    /// Returns the text's effects and whether the catalog was unknown.
    fn read(
        &mut self,
        text: &[u8],
        catalog: Option<&Arc<KnownCatalog>>,
        prepared: &PreparedStatements,
    ) -> (TextAnalysis, bool) {
        let text = c_string(text).map_or(text, |(text, _)| text);
        let (reading, unread) = self.reader.read(text, catalog);
        let names = Effects::PREPARED.with(Effects::ANY_SETTING);
        if !reading.effects.has(names) || !named::may_name(text, text.contains(&b';')) {
            return (reading, unread);
        }
        self.read_named(text, catalog, prepared)
    }

    /// Like `read`, but resolves EXECUTE to the effects of the prepared statement.
    #[cold]
    fn read_named(
        &mut self,
        text: &[u8],
        catalog: Option<&Arc<KnownCatalog>>,
        prepared: &PreparedStatements,
    ) -> (TextAnalysis, bool) {
        let mut all = (TextAnalysis::default(), false);
        for statement in named::statements(text) {
            let whole = &text[statement.range];
            let (reading, unread) = match (&statement.named, statement.body) {
                (Some(PreparedReference { verb: Verb::Execute, name, .. }), _) => {
                    let known = prepared.get(name).map(|statement| statement.text());
                    match self.by_sql.get(name).map(|body| &**body).or(known) {
                        Some(body) => {
                            // A setting named by a parameter of EXECUTE is unknown.
                            let (mut reading, unread) = self.reader.read(body, catalog);
                            if !std::mem::take(&mut reading.named_by).is_empty() {
                                reading.effects = reading.effects.with(Effects::ANY_SETTING);
                            }
                            (reading, unread)
                        }
                        None => self.reader.read(whole, catalog),
                    }
                }
                (Some(PreparedReference { verb: Verb::Prepare, name, .. }), Some(body)) => {
                    if self.by_sql.len() < MAX_BY_SQL && body.len() <= MAX_BY_SQL_BYTES {
                        self.by_sql.insert(name.clone(), text[body].into());
                    } else {
                        self.by_sql.remove(name);
                    }
                    (TextAnalysis { effects: Effects::PREPARED, ..TextAnalysis::default() }, false)
                }
                _ => self.reader.read(whole, catalog),
            };
            all.0.uses_new_objects |= all.0.effects.has(Effects::DEFINES);
            all.0.effects = all.0.effects.with(reading.effects);
            all.0.mentions.extend(reading.mentions);
            all.0.settings.extend(reading.settings);
            all.0.placeholders.extend(reading.placeholders);
            all.0.named_by.extend(reading.named_by);
            all.1 |= unread;
        }
        if all.0.uses_new_objects {
            self.reader.presume(&mut all.0, catalog);
            all.1 = true;
        }
        all
    }

    /// Records the result of a [`LargeText`].
    pub fn on_large_text(
        &mut self,
        reading: TextAnalysis,
        place: MessagePosition,
        catalog: Option<&Arc<KnownCatalog>>,
    ) -> Execution<'_> {
        self.now = reading;
        let unread = self.now.uses_new_objects
            || self.reader.defined.is_some()
            || catalog.is_none_or(|catalog| catalog.current().1.is_none());
        if unread {
            self.reader.presume(&mut self.now, catalog);
        }
        **self.unnamed.get_or_insert_default() = (number_of(catalog), self.now.clone(), unread);
        self.note_definitions(place, catalog, unread);
        Execution { reading: &self.now, unread }
    }

    /// The effects of the statement that is bound.
    fn bind(
        &mut self,
        body: &[u8],
        catalog: Option<&Arc<KnownCatalog>>,
        prepared: &mut PreparedStatements,
    ) -> bool {
        let unknown = || TextAnalysis { effects: Effects::UNKNOWN, ..TextAnalysis::default() };
        let Some((_, rest)) = c_string(body) else {
            self.now = unknown();
            return false;
        };
        let Some((name, values)) = c_string(rest) else {
            self.now = unknown();
            return false;
        };
        let unread = if name.is_empty() {
            // The server has no unnamed statement either.
            let Some((number, reading, unread)) = self.unnamed.as_deref().cloned() else {
                self.now = TextAnalysis::default();
                return false;
            };
            self.now = reading;
            let is_old = number != number_of(catalog);
            if is_old && !unread {
                self.reader.presume(&mut self.now, catalog);
            }
            unread || is_old
        } else if let Some(statement) = prepared.get_mut(name) {
            let number = number_of(catalog);
            if let Some((read_with, effects)) = statement.effects
                && read_with == number
                && self.reader.defined.is_none()
            {
                self.now = TextAnalysis { effects, ..TextAnalysis::default() };
                return false;
            }
            let (reading, unread) = self.reader.read(statement.text(), catalog);
            let is_plain = reading == TextAnalysis { effects: reading.effects, ..TextAnalysis::default() };
            statement.effects = (is_plain && !unread).then_some((number, reading.effects));
            self.now = reading;
            unread
        } else if let Some(body) = self.by_sql.get(name) {
            let (reading, unread) = self.reader.read(body, catalog);
            self.now = reading;
            unread
        } else {
            // The statement is not remembered or does not exist.
            self.now = self.beyond.as_deref().cloned().unwrap_or_default();
            false
        };
        if !self.now.named_by.is_empty() {
            self.name_by(values);
        }
        unread
    }

    /// Resolves setting names that are bound as parameters.
    fn name_by(&mut self, values: &[u8]) {
        for parameter in std::mem::take(&mut self.now.named_by) {
            match bound_value(values, parameter) {
                Some(name) => {
                    let name: Box<[u8]> = name.to_ascii_lowercase().into();
                    if super::settings::is_custom(&name) {
                        self.now.placeholders.push(name.clone());
                    }
                    self.now.effects = self.now.effects.with(Effects::SETTINGS);
                    self.now.settings.push(name);
                }
                None => self.now.effects = self.now.effects.with(Effects::ANY_SETTING),
            }
        }
    }

    /// Records a statement that SQL PREPARE created in `text`.
    pub fn remember_prepare(&mut self, name: &[u8], text: &[u8]) {
        let makes = |statement: &named::StatementSpan| {
            statement.named.as_ref().is_some_and(|named| named.verb == Verb::Prepare && *named.name == *name)
        };
        let body = named::statements(text).into_iter().rfind(makes).and_then(|statement| statement.body);
        if let Some(body) = body {
            self.by_sql.insert(name.into(), text[body].into());
        }
    }

    /// `ReadyForQuery`.
    #[inline]
    pub fn on_ready(&mut self, status: u8) {
        if self.reader.defined.is_none() {
            return;
        }
        self.defined_after = self.defined_after.saturating_sub(1);
        if self.defined_after == 0 {
            self.defining = None;
            if status == b'I' {
                self.reader.defined = None;
            }
        }
    }

    pub fn on_detach(&mut self) {
        let unnamed = self.unnamed.take();
        let beyond = self.beyond.take();
        let reader = Reader { standard_strings: self.reader.standard_strings, ..Reader::default() };
        *self = EffectsTracker { reader, unnamed, beyond, ..EffectsTracker::default() };
    }
}

fn number_of(catalog: Option<&Arc<KnownCatalog>>) -> u64 {
    catalog.map_or(0, |catalog| catalog.current().0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_large_text_is_read_without_what_is_around_it() {
        let query = b"Q\0\x50\0\0select length('set a.b = 1'); set app.tenant = 7\0";
        let parse = b"P\0\x50\0\0discard\0select length('set a.b = 1'); set app.tenant = 7\0\0\0";
        for message in [&query[..], parse] {
            for cut in 0..message.len() {
                let mut large = LargeText::new(message, None);
                large.feed(&message[..cut]);
                large.feed(&message[cut..]);
                let reading = large.finish();
                assert_eq!(reading.effects, Effects::SETTINGS, "{cut}");
                assert_eq!(reading.settings, [b"app.tenant"[..].into()]);
            }
        }
    }

    #[test]
    fn functions_that_are_called_by_number_are_known() {
        // int4pl, lowrite, pg_current_xact_id_if_assigned; set_config, pg_advisory_lock, one of the future.
        assert!([177, 955, 5060].into_iter().all(is_harmless_call));
        assert!(![2078, 2880, 9999].into_iter().any(is_harmless_call));
        assert!(VOLATILE_CALLS.is_sorted());
    }
}
