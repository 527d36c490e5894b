//! The state that a backend holds for a session across transactions.
//!
//! Settings, LISTEN, SQL PREPARE, temporary objects, cursors and locks are read from the backend: executed
//! statements show what may have changed, and a [`StateRequest`] fetches it when the session is idle. State
//! that cannot be queried ties the session to its backend. [`prepared`](super::prepared) covers
//! protocol-level statements.
//!
//! A lost transaction rolls back its changes, except the non-transactional ones.

use super::settings::{ReadingStyle, SessionSettings, is_custom};
use super::state_query::{BackendState, QUERYABLE, StateRequest};
use crate::sql::{self, Effects, TextAnalysis};
use std::collections::{BTreeMap, BTreeSet};

/// Beyond this many changed settings, their names count as unknown.
const MAX_NAMES: usize = 256;

/// After this many failures the query waits for the next change.
const MAX_QUERY_ATTEMPTS: u8 = 3;

/// PostgreSQL has no view of these; it does not list custom variables.
const UNQUERYABLE: Effects = Effects::LIBRARY.with(Effects::RANDOM).with(Effects::ANY_SETTING);
/// Effects that survive a rollback.
const LASTING: Effects =
    Effects::PREPARED.with(Effects::LOCK).with(Effects::LIBRARY).with(Effects::RANDOM).with(Effects::ENDS);
/// Tracked separately in [`SessionState::sequences`].
const OF_SEQUENCES: Effects = Effects::SEQUENCE.with(Effects::LAST_VALUE);

/// Prefix for state that a session only may have held.
pub const PERHAPS: &str = "perhaps ";

const WORDS: [(Effects, &str); 9] = [
    (Effects::TEMPORARY, "temporary objects"),
    (Effects::LISTEN, "LISTEN"),
    (Effects::CURSOR, "a cursor WITH HOLD"),
    (Effects::LOCK, "session-level advisory locks"),
    (Effects::PREPARED, "statements made by PREPARE"),
    (Effects::ANY_SETTING, "settings whose names are not known"),
    (Effects::SETTINGS, "settings"),
    (Effects::LIBRARY, "a library made available by LOAD"),
    (Effects::RANDOM, "random numbers determined by setseed"),
];

/// The session's use of `currval` and `lastval`, which cannot be restored on another backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sequences {
    /// A sequence was advanced on the current backend.
    pub moved: bool,
    /// The client has asked for a last value, and may do so again.
    pub asked: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionState {
    /// Possible changes by finished transactions since the last query.
    stale: Effects,
    /// Possible changes by the open transaction.
    fresh: Effects,
    /// Possible changes by unanswered requests, which the client cannot rely on yet.
    sent: Effects,
    /// Settings that may have changed.
    names: BTreeSet<Box<[u8]>>,
    /// Custom variables created since the session was last idle, unless the statement failed.
    made: Vec<Box<[u8]>>,
    failed: bool,
    /// RESET ALL may have run.
    resets_all: bool,
    /// State that may exist and cannot be queried.
    unqueryable: Effects,
    /// Failed state queries.
    unanswered: u8,
    /// A statement ran on this backend while the catalog was unknown.
    unread: bool,
    /// No query has followed that statement yet. Losing the backend meanwhile does not end the session.
    suspected: bool,
    /// The query in progress.
    asks: StateRequest,
    known: BackendState,
    /// Startup settings that were applied to a pooled backend by SET. RESET must return to them.
    start: SessionSettings,
    /// Custom startup settings reset since the last query. PostgreSQL does not show their source.
    reset: BTreeSet<Box<[u8]>>,
    /// The backend's settings, if they differ from what the client should have.
    on_server: Option<SessionSettings>,
    /// How the literals of the statements of PREPARE were read.
    styles: BTreeMap<Box<[u8]>, ReadingStyle>,
    pub sequences: Sequences,
    /// A statement has [`Effects::REVOKES`], and the relay has not taken note yet.
    pub may_revoke_login: bool,
}

impl SessionState {
    /// Records the effects of a statement that is sent.
    pub fn executed(&mut self, reading: &TextAnalysis) {
        self.may_revoke_login |= reading.effects.has(Effects::REVOKES);
        let mut effects = reading.effects.without(Effects::REVOKES);
        if effects == Effects::UNKNOWN {
            // Dynamic SQL is assumed not to use LOAD or setseed, nor to read earlier sequence values.
            effects = effects.without(Effects::LIBRARY.with(Effects::RANDOM).with(Effects::LAST_VALUE));
        }
        if effects.has(QUERYABLE) {
            self.unanswered = 0;
        }
        self.sequences.moved |= effects.has(Effects::SEQUENCE);
        self.sequences.asked |= effects.has(Effects::LAST_VALUE);
        self.sent = self.sent.with(effects.without(OF_SEQUENCES.with(Effects::DEFINES)));
        for name in &reading.placeholders {
            if self.known.settings.get(name).is_none() {
                self.known.settings.set(name, b"");
                self.made.push(name.clone());
            }
        }
        for name in &reading.settings {
            if effects.has(Effects::ENDS) && is_custom(name) | (**name == *b"*") {
                let all = self.start.iter().map(|(name, _)| name).filter(|one| is_custom(one));
                self.reset.extend(all.filter(|one| **name == *b"*" || *one == &**name).map(Box::from));
            }
            if **name == *b"*" {
                self.resets_all = true;
            } else if self.names.len() < MAX_NAMES {
                self.names.insert(name.clone());
            } else {
                self.sent = self.sent.with(Effects::ANY_SETTING);
            }
        }
    }

    /// Like `executed` while the catalog is unknown. `certain`: the effects that the text alone shows.
    pub fn executed_unread(&mut self, certain: &TextAnalysis) {
        self.executed(certain);
        self.sequences.moved = true;
        (self.unread, self.suspected) = (true, true);
    }

    /// The server has answered with an error.
    #[inline]
    pub fn request_failed(&mut self) {
        self.failed = true;
    }

    /// Whether the backend may have unknown settings.
    pub fn is_unclean(&self) -> bool {
        self.unread
    }

    /// All requests are answered.
    #[inline]
    pub fn answered(&mut self) {
        if !self.sent.is_none() {
            self.fresh = self.fresh.with(std::mem::take(&mut self.sent));
        }
    }

    /// A transaction committed and the next is open. Losing that one will not undo the earlier changes.
    pub fn chained(&mut self) {
        self.answered();
        self.stale = self.stale.with(std::mem::take(&mut self.fresh));
    }

    /// A request of a pipeline ended outside a block, so losing the later ones will not undo it. The changes stay fresh
    /// too, because some may be those of later requests.
    pub fn committed_in_pipeline(&mut self) {
        self.answered();
        self.stale = self.stale.with(self.fresh);
    }

    /// The last request rolled the transaction back.
    pub fn rolled_back(&mut self) {
        self.fresh = self.surviving_rollback(self.fresh);
    }

    /// The last request has failed before it had completed anything.
    pub fn done_nothing(&mut self) {
        self.sent = self.surviving_rollback(self.sent);
    }

    fn surviving_rollback(&mut self, effects: Effects) -> Effects {
        let mut lasting = Effects::from_bits(effects.bits() & LASTING.with(Effects::SETTINGS).bits());
        if effects.has(Effects::ANY_SETTING) {
            // A created variable remains with an empty value, which other clients must not see.
            (self.unread, self.resets_all) = (true, true);
            lasting = lasting.with(Effects::SETTINGS);
        }
        lasting
    }

    /// All requests are answered and no transaction is open. `may_have_committed`: a failed request may have
    /// committed in part.
    #[inline]
    pub fn settle(&mut self, may_have_committed: bool) {
        if self.failed && !may_have_committed && self.fresh.is_none() && self.sent.has(Effects::ANY_SETTING) {
            // The rollback leaves no unqueryable setting.
            self.sent = self.sent.without(Effects::ANY_SETTING).with(Effects::SETTINGS);
            self.resets_all = true;
        }
        self.answered();
        if !self.made.is_empty() {
            let made = std::mem::take(&mut self.made);
            if self.failed {
                self.stale = self.stale.with(Effects::SETTINGS);
                self.names.extend(made);
            }
        }
        self.failed = false;
        if !self.fresh.is_none() {
            self.stale = self.stale.with(std::mem::take(&mut self.fresh));
            if self.stale == Effects::ENDS
                && self.held().is_none()
                && self.names.is_empty()
                && !self.resets_all
            {
                self.stale = Effects::NONE;
            }
        }
    }

    /// Kinds of state that are known to be there.
    fn held(&self) -> Effects {
        let BackendState { channels, prepares, temporary, lock, cursor, .. } = &self.known;
        let kinds = [
            (!channels.is_empty(), Effects::LISTEN),
            (!prepares.is_empty(), Effects::PREPARED),
            (temporary.is_some(), Effects::TEMPORARY),
            (lock.is_some(), Effects::LOCK),
            (cursor.is_some(), Effects::CURSOR),
        ];
        kinds.iter().filter(|(is_there, _)| *is_there).fold(Effects::NONE, |all, (_, kind)| all.with(*kind))
    }

    /// Whether an answered request may have run PREPARE or DEALLOCATE since the last query.
    pub fn may_have_changed_statements(&self) -> bool {
        self.stale.with(self.fresh).has(Effects::PREPARED)
    }

    /// Whether the backend may have a statement of SQL PREPARE.
    #[inline]
    pub fn may_have_prepares(&self) -> bool {
        !self.known.prepares.is_empty() || self.stale.with(self.fresh).with(self.sent).has(Effects::PREPARED)
    }

    /// Whether the backend may listen on a channel.
    #[inline]
    pub fn may_listen(&self) -> bool {
        !self.known.channels.is_empty() || self.stale.with(self.fresh).with(self.sent).has(Effects::LISTEN)
    }

    /// Whether a state query is due.
    #[inline]
    pub fn is_stale(&self) -> bool {
        self.unanswered < MAX_QUERY_ATTEMPTS
            && (self.suspected || self.stale.has(QUERYABLE.with(Effects::ENDS)))
    }

    /// If so, the query is not delayed, because commits need evidence until it is answered.
    #[inline]
    pub fn is_suspected(&self) -> bool {
        self.suspected
    }

    /// Only settings with known names may have changed.
    #[inline]
    pub fn is_cheap_to_query(&self) -> bool {
        self.stale.without(Effects::ENDS) == Effects::SETTINGS && !self.resets_all && self.held().is_none()
    }

    pub fn start_query(&mut self) -> &StateRequest {
        let mut kinds = self.stale;
        if kinds.has(Effects::ENDS) {
            kinds = kinds.with(self.held());
        }
        if self.suspected {
            kinds = kinds.with(QUERYABLE);
        }
        let role = kinds.has(Effects::ANY_SETTING) || self.names.contains(&b"role"[..]);
        let all = self.resets_all || kinds.has(Effects::ANY_SETTING);
        if all {
            kinds = kinds.with(Effects::ANY_SETTING);
        } else if !self.names.is_empty() {
            kinds = kinds.with(Effects::SETTINGS);
        }
        let mut names = std::mem::take(&mut self.names);
        if all {
            names.retain(|name| is_custom(name));
            names.extend(
                self.known.settings.iter().filter(|(name, _)| is_custom(name)).map(|(n, _)| n.into()),
            );
        }
        names.retain(|name| StateRequest::may_name(name));
        // Where all are asked for, they are missing in the answer.
        let resets = self.start.iter().map(|(name, _)| name).filter(|name| !all && !is_custom(name));
        let resets = resets.filter(|name| names.contains(*name)).map(Box::from).collect();
        self.asks = StateRequest { kinds, names: names.into_iter().collect(), role, resets };
        &self.asks
    }

    /// The query in progress.
    pub fn asks(&self) -> &StateRequest {
        &self.asks
    }

    /// Applies a query's result (None: it failed). `style` was in force during the query. Returns the names
    /// of protocol-level statements, if requested.
    pub fn learn(
        &mut self,
        answer: Option<BackendState>,
        style: &ReadingStyle,
    ) -> Option<BTreeSet<Box<[u8]>>> {
        let asks = std::mem::take(&mut self.asks);
        let Some(answer) = answer else {
            self.unanswered = self.unanswered.saturating_add(1);
            self.names.extend(asks.names);
            self.names.extend(asks.role.then(|| b"role"[..].into()));
            return None;
        };
        let asked = |kind| asks.kinds.has(kind);
        if asked(Effects::SETTINGS.with(Effects::ANY_SETTING)) {
            self.learn_settings(&asks, &answer);
        }
        let known = &mut self.known;
        known.weakens_commits = answer.weakens_commits.or(known.weakens_commits);
        for (kind, to, from) in [
            (Effects::TEMPORARY, &mut known.temporary, answer.temporary),
            (Effects::LOCK, &mut known.lock, answer.lock),
            (Effects::CURSOR, &mut known.cursor, answer.cursor),
        ] {
            if asked(kind) {
                *to = from;
            }
        }
        if asked(Effects::LISTEN) {
            known.channels = answer.channels;
        }
        if asked(Effects::PREPARED) {
            self.styles.retain(|name, _| {
                // After a move the backend shows the text that restored the statement.
                answer.prepares.get(name).is_some_and(|text| {
                    known.prepares.get(name) == Some(text)
                        || known.prepare_of(name).as_deref() == Some(&**text)
                })
            });
            (known.prepares, known.parameter_types) = (answer.prepares, answer.parameter_types);
            for name in known.prepares.keys() {
                self.styles.entry(name.clone()).or_insert_with(|| style.clone());
            }
        }
        self.unqueryable = self.unqueryable.with(Effects::from_bits(self.stale.bits() & UNQUERYABLE.bits()));
        (self.stale, self.resets_all, self.unanswered, self.suspected) = (Effects::NONE, false, 0, false);
        asked(Effects::PREPARED).then_some(answer.parsed)
    }

    fn learn_settings(&mut self, asks: &StateRequest, answer: &BackendState) {
        let (known, mut told) = (&mut self.known.settings, answer.settings.clone());
        // Most sessions start with role `none`, which need not be restored.
        let named = asks.role || known.get(b"role").is_some();
        told.retain(|name, value| name != b"role" || value != b"none" || named);
        let before = self.on_server.take().unwrap_or_else(|| known.clone());
        let mut on_server = told;
        for (name, value) in before.iter() {
            let is_asked = name == b"role" || asks.names.iter().any(|asked| **asked == *name);
            if !asks.kinds.has(Effects::ANY_SETTING) && !is_asked {
                on_server.set(name, value);
            }
        }
        // A reset setting returns to the client's startup value. The backend gets it before its next request.
        let own = std::mem::take(&mut self.reset);
        let mut settings = on_server.clone();
        for (name, value) in self.start.iter() {
            let is_reset = if is_custom(name) {
                own.contains(name) && on_server.get(name).unwrap_or_default().is_empty()
            } else if asks.kinds.has(Effects::ANY_SETTING) {
                on_server.get(name).is_none()
            } else if asks.resets.iter().any(|asked| **asked == *name) {
                answer.reset.contains(name)
            } else {
                before.get(name) != known.get(name)
            };
            if is_reset {
                settings.set(name, value);
            }
        }
        *known = settings;
        self.on_server = (on_server != *known).then_some(on_server);
    }

    /// Settings that the backend needs before the client's next request.
    pub fn missing_on_server(&self) -> Vec<(&[u8], &[u8])> {
        let on_server = self.settings_on_server();
        self.known.settings.iter().filter(|(name, value)| on_server.get(name) != Some(value)).collect()
    }

    #[inline]
    pub fn misses_settings(&self) -> bool {
        self.on_server.is_some()
    }

    pub fn mark_settings_restored(&mut self) {
        self.on_server = None;
    }

    /// DISCARD ALL completed. Effects of later requests remain to be queried.
    pub fn discarded_all(&mut self) {
        let mut settings = std::mem::take(&mut self.known.settings);
        settings.retain(|name, _| is_custom(name));
        let own: Vec<Box<[u8]>> = settings.iter().map(|(name, _)| name.into()).collect();
        own.iter().for_each(|name| settings.set(name, b""));
        *self = SessionState {
            sent: self.fresh.with(self.sent).without(UNQUERYABLE),
            names: std::mem::take(&mut self.names),
            resets_all: self.resets_all,
            known: BackendState { settings, ..BackendState::default() },
            start: std::mem::take(&mut self.start),
            ..SessionState::default()
        };
        if !self.start.is_empty() {
            self.on_server = Some(self.known.settings.clone());
            self.start.iter().for_each(|(name, value)| self.known.settings.set(name, value));
        }
    }

    /// How the literals of that statement of PREPARE were read.
    pub fn style_of(&self, name: &[u8]) -> &ReadingStyle {
        static NONE: ReadingStyle = ReadingStyle::unknown();
        self.styles.get(name).unwrap_or(&NONE)
    }

    /// The state to restore on another backend.
    pub fn known(&self) -> &BackendState {
        &self.known
    }

    /// The client's settings.
    pub fn settings(&self) -> &SessionSettings {
        &self.known.settings
    }

    pub fn settings_on_server(&self) -> &SessionSettings {
        self.on_server.as_ref().unwrap_or(&self.known.settings)
    }

    /// The startup settings of a pooled client.
    pub fn start(&self) -> &SessionSettings {
        &self.start
    }

    /// Records startup settings that were applied by SET.
    pub fn start_with(&mut self, mut settings: SessionSettings) {
        settings.intern();
        self.known.settings = settings.clone();
        self.start = settings;
    }

    /// Whether the backend may hold state that other clients must not see or this client would miss
    /// elsewhere.
    #[inline]
    pub fn holds(&self) -> bool {
        !self.stale.with(self.fresh).with(self.sent).with(self.unqueryable).is_none()
            || self.unanswered > 0
            || self.suspected
            || self.sequences.asked && self.sequences.moved
            || !self.held().is_none()
    }

    /// Why the session is pinned.
    pub fn describe_hold(&self) -> Option<String> {
        let named = |what: &str, name: &[u8]| format!("{what} \"{}\"", String::from_utf8_lossy(name));
        let channel = || self.known.channels.first().map(|channel| named("LISTEN", channel));
        let prepare = || (!self.known.prepares.is_empty()).then(|| "statements made by PREPARE".to_owned());
        let last = || self.sequences.moved.then(|| "the last values of sequences".to_owned());
        let described = self.describe_kinds(self.stale.with(self.fresh), "");
        described.or_else(channel).or_else(prepare).or_else(last)
    }

    /// Names the first state that cannot be restored, prefixed by [`PERHAPS`] if uncertain.
    pub fn describe(&self) -> Option<String> {
        self.describe_kinds(self.stale.with(self.fresh), PERHAPS)
    }

    /// As [`SessionState::describe`], when the transaction that is open is lost with it.
    pub fn describe_after_abort(&self) -> Option<String> {
        self.describe_kinds(self.stale.with(Effects::from_bits(self.fresh.bits() & LASTING.bits())), PERHAPS)
    }

    fn describe_kinds(&self, kinds: Effects, if_uncertain: &str) -> Option<String> {
        let word = |kinds: Effects| WORDS.iter().find(|(kind, _)| kinds.has(*kind)).map(|(_, word)| *word);
        if let Some(word) = word(self.unqueryable) {
            return Some(word.to_owned());
        }
        // The server was not asked yet.
        if let Some(word) = word(kinds) {
            return Some(format!("{if_uncertain}{word}"));
        }
        if self.unanswered > 0 {
            return Some("what its server did not tell when it was asked".to_owned());
        }
        let BackendState { settings, prepares, temporary, lock, cursor, .. } = &self.known;
        let held = [("the temporary object", temporary), ("the advisory lock", lock), ("the cursor", cursor)];
        let name = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        let held =
            held.iter().find_map(|(what, held)| Some(format!("{what} \"{}\"", name(held.as_deref()?))));
        let held = held.or_else(|| {
            let (lost, _) = prepares.iter().find(|(name, text)| sql::find_prepare(text, name).is_none())?;
            Some(format!("the statement \"{}\" of PREPARE, made within another text", name(lost)))
        });
        held.or_else(|| {
            let encoding =
                settings.get(b"client_encoding").filter(|encoding| is_unsafe_encoding(encoding))?;
            Some(format!("the client encoding {}", name(encoding)))
        })
    }

    /// Forgets the effects of undelivered or lost requests. The caller has already described the lasting
    /// ones.
    pub fn forget_fresh(&mut self) {
        (self.fresh, self.sent) = (Effects::NONE, Effects::NONE);
    }

    #[cfg(test)]
    pub fn holding(known: BackendState, style: &ReadingStyle) -> SessionState {
        let styles = known.prepares.keys().map(|name| (name.clone(), style.clone())).collect();
        SessionState { known, styles, ..SessionState::default() }
    }

    /// The session has another server.
    pub fn moved(&mut self) {
        self.sequences.moved = false;
        (self.unread, self.suspected) = (false, false);
        self.on_server = None;
    }
}

/// Whether in that client encoding a byte of another character may look like a quote or a backslash.
fn is_unsafe_encoding(name: &[u8]) -> bool {
    const UNSAFE: [&[u8]; 8] =
        [b"SJIS", b"SHIFT_JIS_2004", b"BIG5", b"GBK", b"UHC", b"GB18030", b"JOHAB", b"EUC_JIS_2004"];
    UNSAFE.iter().any(|unsafe_one| name.eq_ignore_ascii_case(unsafe_one))
}

#[cfg(test)]
mod tests;
