//! The direct effects of each SQL command.

use super::{Reader, Statements};
use crate::sql::effects::{Effects, add, add_name};
use crate::sql::settings::{self, MAX_NAME, Named};
use crate::sql::statement::{At, Mention, Statement};
use crate::sql::words::{self, Word};

/// Effects that a backend cannot be queried for.
const UNASKED: Effects = Effects::LIBRARY.with(Effects::RANDOM);

impl Reader<'_> {
    /// Handles the first word of a statement.
    pub(super) fn command(&mut self, word: Word) {
        let now = &mut self.statements.now;
        now.command = word;
        now.at = match word {
            Word::Query | Word::Relation | Word::Declare => At::Names,
            Word::End | Word::Finish => At::End,
            Word::Create | Word::Alter | Word::Drop | Word::Define => At::Names,
            Word::Insert | Word::Update | Word::Merge | Word::Maintain => {
                now.inserts = word != Word::Update;
                now.updates = word != Word::Insert;
                At::Names
            }
            Word::Explain => At::Explain,
            Word::Set | Word::Reset | Word::Discard | Word::Prepare => At::Head,
            Word::Do => At::Body,
            _ => At::Rest,
        };
    }

    /// Handles a keyword after the first word.
    pub(super) fn keyword(&mut self, word: Word) {
        let block = self.statements.manner.block;
        let now = &mut self.statements.now;
        match word {
            Word::Insert | Word::Default => now.inserts = true,
            Word::Update => now.updates = true,
            Word::Merge => (now.inserts, now.updates) = (true, true),
            // In PL/pgSQL, INTO names a variable instead.
            Word::Into if !block && !matches!(now.before, Word::Insert | Word::Merge) => {
                now.kind = Word::Into
            }
            Word::Temporary if matches!(now.before, Word::Create | Word::Local) => now.temporary = true,
            Word::Temporary if !block && now.before == Word::Into => now.temporary = true,
            Word::Hold if now.before != Word::Without => now.holds = true,
            Word::Serial => (now.insert, now.derived) = (now.insert.with(Effects::SEQUENCE), true),
            Word::Derived => now.derived = true,
            Word::Relation | Word::View | Word::Index | Word::Extension
                if now.kind == Word::Other && now.words <= 2 =>
            {
                now.kind = word;
                now.derived |= word == Word::View;
            }
            // Semicolons within BEGIN ATOMIC do not end the CREATE statement.
            Word::Atomic if now.command == Word::Create => now.blocks = 1,
            Word::Case if now.blocks > 0 || block => now.blocks += 1,
            Word::Finish if now.blocks > 0 => now.blocks -= 1,
            // CREATE TABLE … AS EXECUTE, but not CREATE TRIGGER … EXECUTE FUNCTION.
            Word::Execute if now.command == Word::Create && now.before == Word::Plain => {
                now.any = Effects::UNKNOWN
            }
            Word::Execute if block && now.command == Word::Query => self.begin_composed(),
            _ => {}
        }
    }

    /// Adds the effects of the current statement and starts the next.
    pub fn end_statement(&mut self) {
        self.end_composed();
        self.end_body();
        let s = &mut *self.statements;
        if s.is_calling() {
            s.now.any = s.now.any.with(Effects::ANY_SETTING);
            s.calls.clear();
        }
        let effects = self.effects();
        let s = &mut *self.statements;
        s.reading.effects = s.reading.effects.with(effects);
        if !s.named.is_empty() {
            self.follow_names(effects);
        }
        self.statements.now = Statement::default();
    }

    fn effects(&mut self) -> Effects {
        let catalog = self.catalog;
        let always = catalog.map_or(Effects::NONE, |c| c.always);
        let s = &mut *self.statements;
        let now = s.now;
        let inserted = if now.inserts { now.insert } else { Effects::NONE };
        let updated = if now.updates { now.update } else { Effects::NONE };
        let used = now.any.with(inserted).with(updated).with(always);
        match now.command {
            _ if matches!(now.at, At::Start | At::Explain | At::Label | At::Option) => return now.any,
            Word::Harmless | Word::Begin => return Effects::NONE,
            Word::End | Word::Finish | Word::Do => return now.any,
            Word::Query | Word::Relation | Word::Insert | Word::Update | Word::Merge | Word::Maintain => {
                match now.kind {
                    _ if now.at == At::Variable => return Effects::UNKNOWN,
                    _ if now.temporary => return used.with(Effects::TEMPORARY),
                    Word::Into => {}
                    _ => return used,
                }
            }
            Word::Declare if now.holds => return used.with(Effects::CURSOR),
            Word::Declare => return used,
            Word::Set | Word::Reset | Word::Discard | Word::Prepare => return s.end_head(),
            Word::Listen => return Effects::LISTEN,
            Word::Unlisten | Word::Close => return Effects::ENDS,
            Word::Deallocate => return Effects::PREPARED.with(Effects::ENDS),
            Word::Load => return Effects::LIBRARY,
            Word::Create | Word::Alter | Word::Drop | Word::Define => {}
            // A syntax error, or a command of a newer PostgreSQL.
            Word::Other => {
                add(&mut s.reading.settings, b"*"[..].into());
                return MISTAKEN;
            }
            _ => return Effects::UNKNOWN,
        }
        // The statement is DDL.
        let mentioned = now.any.with(now.insert).with(now.update);
        let made_of = if now.derived { mentioned } else { now.any };
        let defining = catalog.map_or(Effects::UNKNOWN, |c| c.defining);
        defining.with(match now.command {
            // An extension's script is assumed not to run LOAD or `setseed`.
            Word::Create | Word::Alter if now.kind == Word::Extension => Effects::UNKNOWN.without(UNASKED),
            // These objects depend only on what their definitions name.
            Word::Create if made_of.is_none() && now.temporary => Effects::TEMPORARY,
            Word::Create if made_of.is_none() && now.kind == Word::Index => always,
            // A table rewrite evaluates defaults and checks.
            Word::Alter => mentioned.with(always).with(Effects::DEFINES),
            // Dropping adds no effects, so the stale catalog errs on the safe side.
            Word::Drop if matches!(now.kind, Word::Relation | Word::View | Word::Index) => Effects::ENDS,
            Word::Drop => Effects::ENDS.with(Effects::DEFINES),
            Word::Define => Effects::DEFINES,
            // The search path may begin with the temporary schema.
            _ => used.with(Effects::DEFINES).with(Effects::TEMPORARY),
        })
    }

    /// Adds the settings that the statement's functions and relations change.
    fn follow_names(&mut self, effects: Effects) {
        let s = &mut *self.statements;
        for name in std::mem::take(&mut s.named) {
            let Some(uses) = self.catalog.and_then(|c| c.find(&name, words::hash(&name))) else { continue };
            let reading = &mut s.reading;
            let mut known = uses.placeholders.iter().all(|name| add_name(&mut reading.placeholders, name));
            if effects.has(Effects::SETTINGS) {
                known &= uses.settings.iter().all(|name| add_name(&mut reading.settings, name));
            }
            if !known {
                reading.effects = reading.effects.with(Effects::ANY_SETTING);
            }
            if uses.leads {
                let (inserts, updates) = (s.now.inserts, s.now.updates);
                add(&mut s.mentions, Mention { name, inserts, updates });
            }
        }
    }
}

/// Effects assumed for an unknown command: those that a backend can be queried for.
const MISTAKEN: Effects = Effects::SETTINGS
    .with(Effects::LISTEN)
    .with(Effects::PREPARED)
    .with(Effects::TEMPORARY)
    .with(Effects::LOCK)
    .with(Effects::CURSOR);

impl Statements {
    /// Appends a word to the target of SET, RESET, DISCARD or PREPARE.
    pub fn add_to_head(&mut self, word: &[u8]) {
        if !matches!(self.head.last(), None | Some(b'.')) {
            self.head.push(b' ');
        }
        if self.head.len() + word.len() > MAX_NAME {
            self.now.at = At::Rest;
            // Makes the name invalid.
            self.head.push(b'?');
        }
        self.head.extend(word.iter().map(u8::to_ascii_lowercase));
    }

    fn end_head(&mut self) -> Effects {
        let head = std::mem::take(&mut self.head);
        let text = String::from_utf8_lossy(&head);
        let (named, ends) = match self.now.command {
            Word::Set => (settings::set(&text), Effects::NONE),
            Word::Reset => (settings::reset(&text), Effects::ENDS),
            Word::Prepare if self.now.literal && text == "transaction" => return Effects::NONE,
            Word::Prepare => return Effects::PREPARED,
            _ => match &*text {
                "plans" => return Effects::NONE,
                "sequences" => return Effects::SEQUENCE.with(Effects::ENDS),
                "temp" | "temporary" => return Effects::ENDS,
                "all" => (Named::All, Effects::SEQUENCE.with(Effects::PREPARED).with(Effects::ENDS)),
                _ => return Effects::UNKNOWN,
            },
        };
        match named {
            Named::Known(names) => {
                names.iter().for_each(|name| add(&mut self.reading.settings, name.as_bytes().into()));
                ends.with(Effects::SETTINGS)
            }
            Named::Session(name) | Named::Local(name) if name.as_bytes() == settings::SEED => Effects::RANDOM,
            Named::Session(name) => {
                self.sets(name.as_bytes(), false);
                ends.with(Effects::SETTINGS)
            }
            Named::Local(name) => {
                self.sets(name.as_bytes(), true);
                Effects::NONE
            }
            Named::Nothing => Effects::NONE,
            Named::All => {
                add(&mut self.reading.settings, b"*".as_slice().into());
                ends.with(Effects::SETTINGS)
            }
            Named::Unknown => ends.with(Effects::ANY_SETTING),
        }
    }
}
