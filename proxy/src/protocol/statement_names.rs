//! The prepared statements of a client that shares its servers with others: under its own names here, under names of ours
//! on whatever server it has. Pure.
//!
//! A message that names a statement is rewritten on its way to the server. If the server at hand does not have the
//! statement, a Parse of ours goes before it, in the same batch, and its ParseComplete stays here; if it fails, the client
//! gets the error in answer to its own message. Texts of SQL that name a statement are rewritten too (`sql_texts.rs`).
//!
//! Statements are shared by clients whose settings are alike only ([`World`]): what a setting said may be part of a plan.

mod sql_texts;

use super::prepared::PreparedStatements;
use super::restore::{begin_aside, end_aside, read_as};
use super::settings::{ReadingStyle, Settings};
use super::statement_cache::{
    CachedStatement, NAME_BYTES, NOBODYS_NAME, Named, NamedStatement, PrepareSerial, ServerStatements,
    StatementCache, World,
};
use crate::codec::header::{HEADER_BYTES, c_string};
use crate::codec::reply::{begin, end, message as put_message, put_c_string};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// The longest unnamed statement that is remembered behind the batch in which it was prepared.
const MAX_UNNAMED_BYTES: usize = 64 * 1024;

/// Names in errors are translated for so many statements of one pipeline.
const MAX_AWAITED: usize = 64;

/// Statements that one client may have; beyond what is remembered of them, their names alone.
const MAX_NAMED: usize = 16 * 1024;

/// A Parse that was sent and not answered, by its number among all of the session.
#[derive(Debug)]
struct Sent {
    number: u32,
    what: Parse,
}

#[derive(Debug)]
enum Parse {
    /// Of the client, under a name.
    Named(Box<[u8]>, Arc<CachedStatement>, PrepareSerial),
    /// Of the client, without a name.
    Unnamed,
    /// Of ours; none: of the unnamed statement.
    Ours(Option<(Arc<CachedStatement>, PrepareSerial)>),
}

/// What a DEALLOCATE ends: the client's name for it, and the server's. None: it is not one that the protocol has prepared.
type Deallocated = Option<(Box<[u8]>, PrepareSerial)>;

/// A message of the client.
#[derive(Clone, Copy, Debug)]
pub struct Message<'a> {
    /// As much of it as is there.
    pub seen: &'a [u8],
    /// That is all of it, and if it is a Parse with a name, it is remembered; otherwise the session stays at this server.
    pub whole: bool,
    /// Parse messages that were sent before it.
    pub parses: u32,
    /// No request is in flight: exchanges of ours may go before it.
    pub begins: bool,
    /// The transaction has failed.
    pub failed: bool,
    /// One is open.
    pub in_block: bool,
}

/// What is sent in place of a message's first bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rewritten {
    /// So many bytes are replaced.
    pub head: usize,
    /// A Parse of ours goes before the message.
    pub parses: bool,
    /// So many exchanges of ours go before all that, each answered with a ReadyForQuery.
    pub exchanges: u32,
}

/// Where the rewritten beginning of a message is put.
#[derive(Debug, Default)]
pub struct Output {
    pub exchanges: Vec<u8>,
    pub head: Vec<u8>,
}

impl Output {
    pub fn clear(&mut self) {
        self.exchanges.clear();
        self.head.clear();
    }
}

#[derive(Debug)]
pub struct StatementNames {
    all: Arc<StatementCache>,
    named: Named,
    /// The unnamed statement: what its Parse has behind the name.
    unnamed: Option<Vec<u8>>,
    /// The server at hand has it.
    unnamed_here: bool,
    /// The settings of the session.
    world: Arc<World>,
    settings: Settings,
    server: ServerStatements,
    sent: VecDeque<Sent>,
    /// The client has statements that were prepared under another style.
    has_others: bool,
    /// What exchanges of ours have prepared in front of the request in flight.
    exchanged: Vec<(Arc<CachedStatement>, Arc<World>)>,
    /// What was prepared since the last ReadyForQuery, before which a server tells how it reads literals.
    added: Vec<(Arc<CachedStatement>, Arc<World>)>,
    /// The DEALLOCATEs in flight, by the number of Parse messages before each.
    deallocated: VecDeque<(u32, Deallocated)>,
    /// What was said of statements whose Parse has no answer yet, and may fail: the server tells of them by our names.
    awaited: Vec<(PrepareSerial, Box<[u8]>)>,
}

impl StatementNames {
    pub fn new(all: Arc<StatementCache>) -> StatementNames {
        let (named, server, sent) = (Named::new(), ServerStatements::default(), VecDeque::new());
        let world = all.world(&Settings::default(), &ReadingStyle::default());
        let settings = Settings::default();
        StatementNames {
            all,
            named,
            unnamed: None,
            unnamed_here: false,
            world,
            settings,
            server,
            sent,
            has_others: false,
            exchanged: Vec::new(),
            added: Vec::new(),
            deallocated: VecDeque::new(),
            awaited: Vec::new(),
        }
    }

    /// The session has these settings from now on.
    #[inline]
    pub fn set_world(&mut self, settings: &Settings, style: &ReadingStyle) {
        if self.settings != *settings || self.world.style != *style {
            self.settings = settings.clone();
            self.world = self.all.world(settings, style);
            self.has_others =
                self.named.values().any(|named| !Arc::ptr_eq(&self.world_of(named), &self.world));
        }
    }

    /// The server has told, behind a request, that it reads literals in another way. Which of the statements that the request
    /// has prepared came before that is known of those of the client; none of them is left to others.
    #[cold]
    pub fn restyled(&mut self, settings: &Settings, prepared: &PreparedStatements) {
        for (statement, world) in std::mem::take(&mut self.added) {
            self.server.leave_to_close(&statement, &world);
        }
        for (name, known) in prepared.statements() {
            if let Some(named) = self.named.get_mut(name) {
                named.style = known.style.clone();
            }
        }
        self.set_world(settings, prepared.style());
    }

    /// The session has another server, which has these statements.
    pub fn attach(&mut self, server: ServerStatements) {
        self.server = server;
        self.unnamed_here = false;
    }

    /// It has none any more: what it had goes on with it.
    pub fn detach(&mut self) -> ServerStatements {
        self.sent.clear();
        self.exchanged.clear();
        self.added.clear();
        self.deallocated.clear();
        self.unnamed_here = false;
        std::mem::take(&mut self.server)
    }

    /// The client has as many statements as it may.
    pub fn is_full(&self) -> bool {
        self.named.len() + self.sent.len() >= MAX_NAMED
    }

    /// Rewrites the beginning of a message into `out`, which is empty. None: it is sent as it is.
    pub fn rewrite(&mut self, message: Message<'_>, out: &mut Output) -> Option<Rewritten> {
        if message.begins {
            self.exchanged.clear();
            self.awaited.clear();
            self.deallocated.clear();
            // A Query says itself which ones it uses.
            if self.has_others && !message.failed && message.seen.first() != Some(&b'Q') {
                self.prepare_others(message.in_block, out);
            }
        }
        let rewritten = self.rewrite_itself(message, out);
        if out.exchanges.is_empty() {
            return rewritten;
        }
        Some(Rewritten { exchanges: ready_count(&out.exchanges), ..rewritten.unwrap_or_default() })
    }

    /// Statements that are read in another style than the session's can be prepared only before a request: it may use them
    /// behind its first message.
    #[cold]
    fn prepare_others(&mut self, in_block: bool, out: &mut Output) {
        let others: Vec<_> = self.named.values().cloned().collect();
        for named in others {
            let world = self.world_of(&named);
            if !Arc::ptr_eq(&world, &self.world) && self.at_hand(&named, &world).is_none() {
                self.prepare_first(&named, &world, in_block, out);
            }
        }
    }

    fn rewrite_itself(&mut self, message: Message<'_>, out: &mut Output) -> Option<Rewritten> {
        let (header, body) = message.seen.split_first_chunk::<HEADER_BYTES>()?;
        match header[0] {
            b'Q' => {
                // It ends the unnamed statement.
                self.unnamed = None;
                self.unnamed_here = false;
                let text = message.whole.then(|| c_string(body))?.map(|(text, _)| text)?;
                let text = self.rename_in(text, message, out)?;
                put_message(&mut out.head, b'Q', |body| put_c_string(body, &text));
                Some(Rewritten { head: message.seen.len(), ..Rewritten::default() })
            }
            b'P' => self.parse(header, body, message, out),
            b'B' => {
                let (portal, rest) = c_string(body)?;
                let (name, _) = c_string(rest)?;
                self.refer(Reference { header, before: &body[..=portal.len()], name }, message, out)
            }
            b'D' => {
                let (name, _) = c_string(body.strip_prefix(b"S")?)?;
                self.refer(Reference { header, before: b"S", name }, message, out)
            }
            b'C' => {
                let (name, _) = c_string(body.strip_prefix(b"S")?)?;
                if name.starts_with(NOBODYS_NAME) {
                    return Some(Reference { header, before: b"S", name }.to(NOBODYS_NAME, &mut out.head));
                }
                if name.is_empty() {
                    self.unnamed = None;
                    return None;
                }
                // One of PREPARE, or of nobody.
                self.named.remove(name)?;
                // Others may use it. To close what is not there is no error.
                Some(Reference { header, before: b"S", name }.to(NOBODYS_NAME, &mut out.head))
            }
            _ => None,
        }
    }

    /// A message that no server gets: a Close, or a Query that ends the unnamed statement.
    pub fn forget(&mut self, message: &[u8]) {
        let of =
            Message { seen: message, whole: true, parses: 0, begins: false, failed: false, in_block: false };
        self.rewrite(of, &mut Output::default());
    }

    fn parse(
        &mut self,
        header: &[u8; HEADER_BYTES],
        body: &[u8],
        message: Message<'_>,
        out: &mut Output,
    ) -> Option<Rewritten> {
        let (name, rest) = c_string(body)?;
        if name.is_empty() {
            self.unnamed_here = true;
            let renamed = message
                .whole
                .then(|| c_string(rest))
                .flatten()
                .and_then(|(text, behind)| Some((self.rename_in(text, message, out)?, behind)));
            // One of ours may go before it.
            let parses = !out.head.is_empty();
            let number = message.parses.wrapping_add(u32::from(parses));
            self.sent.push_back(Sent { number, what: Parse::Unnamed });
            if let Some((text, behind)) = renamed {
                // Used at once, if at all: at another server it would name something else.
                self.unnamed = None;
                put_parse(&mut out.head, b"", &[&text, &b"\0"[..], behind].concat());
                return Some(Rewritten { head: message.seen.len(), parses, exchanges: 0 });
            }
            if message.whole && rest.len() <= MAX_UNNAMED_BYTES {
                let kept = self.unnamed.get_or_insert_default();
                kept.clear();
                kept.extend_from_slice(rest);
            } else {
                self.unnamed = None;
            }
            return None;
        }
        if message.begins && self.named.contains_key(name) {
            return self.parse_taken(header, name, message, out);
        }
        let serial = self.all.serial();
        // One that is not all here can be used on this server only; the session stays there for it.
        let statement = if message.whole { self.all.statement(rest) } else { self.all.partial() };
        self.sent
            .push_back(Sent { number: message.parses, what: Parse::Named(name.into(), statement, serial) });
        Some(Reference { header, before: b"", name }.to(&serial.name(), &mut out.head))
    }

    /// The name of a Parse is taken. The server refuses it, under the name that it knows the statement by.
    #[cold]
    fn parse_taken(
        &mut self,
        header: &[u8; HEADER_BYTES],
        name: &[u8],
        message: Message<'_>,
        out: &mut Output,
    ) -> Option<Rewritten> {
        let rewritten = self.refer(Reference { header, before: b"", name }, message, out);
        let named = self.named.get(name).cloned()?;
        let world = self.world_of(&named);
        if let Some(serial) = self.at_hand(&named, &world) {
            self.await_by_name(serial, name);
        }
        rewritten
    }

    /// An error that names the statement is to have the client's name for it.
    fn await_by_name(&mut self, serial: PrepareSerial, name: &[u8]) {
        if self.awaited.len() < MAX_AWAITED && !self.awaited.iter().any(|(known, _)| *known == serial) {
            self.awaited.push((serial, name.into()));
        }
    }

    /// A message that uses a statement.
    fn refer(
        &mut self,
        reference: Reference<'_>,
        message: Message<'_>,
        out: &mut Output,
    ) -> Option<Rewritten> {
        let parses = message.parses;
        if reference.name.is_empty() {
            if self.unnamed_here {
                return None;
            }
            let Some(unnamed) = &self.unnamed else {
                // Not that of another client.
                return Some(reference.to(NOBODYS_NAME, &mut out.head));
            };
            put_parse(&mut out.head, b"", unnamed);
            self.unnamed_here = true;
            self.sent.push_back(Sent { number: parses, what: Parse::Ours(None) });
            return Some(Rewritten { parses: true, ..reference.to(b"", &mut out.head) });
        }
        if reference.name.starts_with(NOBODYS_NAME) {
            // That of another client, whose name for it the server shows.
            return Some(reference.to(NOBODYS_NAME, &mut out.head));
        }
        if let Some(serial) = self.on_its_way(reference.name) {
            self.await_by_name(serial, reference.name);
            return Some(reference.to(&serial.name(), &mut out.head));
        }
        // It may be one of PREPARE, whose session keeps its server; if not, the server says that there is none.
        let named = self.named.get(reference.name).cloned()?;
        let world = self.world_of(&named);
        if let Some(serial) = self.at_hand(&named, &world) {
            return Some(reference.to(&serial.name(), &mut out.head));
        }
        // In a failed transaction nothing is prepared, and the error is that of the client's own message.
        if Arc::ptr_eq(&world, &self.world) || message.failed {
            let serial = self.prepare_behind(&named, parses, out);
            return Some(Rewritten { parses: true, ..reference.to(&serial.name(), &mut out.head) });
        }
        if !message.begins {
            // Its literals would be read in another way than when the client prepared it.
            return Some(reference.to(NOBODYS_NAME, &mut out.head));
        }
        let serial = self.prepare_first(&named, &world, message.in_block, out);
        Some(reference.to(&serial.name(), &mut out.head))
    }

    /// As what the server will have a statement whose Parse is in flight. It counts as if it were there: if it fails, so does
    /// what comes behind it.
    fn on_its_way(&self, name: &[u8]) -> Option<PrepareSerial> {
        self.sent.iter().rev().find_map(|sent| match &sent.what {
            Parse::Named(sent, _, serial) if **sent == *name => Some(*serial),
            _ => None,
        })
    }

    /// Has the server prepare a statement in the batch in flight, behind so many Parse messages.
    fn prepare_behind(&mut self, named: &NamedStatement, parses: u32, out: &mut Output) -> PrepareSerial {
        let serial = self.all.serial();
        put_parse(&mut out.head, &serial.name(), named.statement.body());
        let what = Parse::Ours(Some((Arc::clone(&named.statement), serial)));
        self.sent.push_back(Sent { number: parses, what });
        serial
    }

    /// In which a statement is to have been prepared to be what its client has prepared.
    fn world_of(&self, named: &NamedStatement) -> Arc<World> {
        if named.style == self.world.style || ReadingStyle::is_without_effect_on(named.statement.body()) {
            return Arc::clone(&self.world);
        }
        self.all.world(&self.settings, &named.style)
    }

    /// As what the server has the statement, or will have it.
    fn at_hand(&mut self, named: &NamedStatement, world: &World) -> Option<PrepareSerial> {
        let ours = self.sent.iter().rev().find_map(|sent| match &sent.what {
            Parse::Ours(Some((sent, serial))) if Arc::ptr_eq(sent, &named.statement) => Some(*serial),
            _ => None,
        });
        let ours = ours.filter(|serial| *serial >= named.since && std::ptr::eq(world, &*self.world));
        ours.or_else(|| self.server.find(&named.statement, world, named.since))
    }

    /// Has the server prepare a statement before the client's message, in exchanges of their own.
    fn prepare_first(
        &mut self,
        named: &NamedStatement,
        world: &Arc<World>,
        in_block: bool,
        out: &mut Output,
    ) -> PrepareSerial {
        let serial = self.all.serial();
        let other = world.style != self.world.style;
        if in_block {
            out.exchanges.extend(begin_aside(&world.style, &self.world.style));
        } else if other {
            out.exchanges.extend(read_as(&world.style, &self.world.style).bytes);
        }
        put_parse(&mut out.exchanges, &serial.name(), named.statement.body());
        put_message(&mut out.exchanges, b'S', |_| {});
        if in_block {
            out.exchanges.extend(end_aside());
        } else if other {
            out.exchanges.extend(read_as(&self.world.style, &world.style).bytes);
        }
        self.server.add(Arc::clone(&named.statement), world, serial);
        self.exchanged.push((Arc::clone(&named.statement), Arc::clone(world)));
        serial
    }

    /// An exchange of ours has failed: nothing that was prepared in front of the request is sure to be there.
    #[cold]
    pub fn exchange_failed(&mut self) {
        for (statement, world) in std::mem::take(&mut self.exchanged) {
            self.server.leave_to_close(&statement, &world);
        }
    }

    /// `ParseComplete` of the Parse with that number. False: it was ours.
    pub fn parse_complete(&mut self, number: u32) -> bool {
        if self.sent.front().is_none_or(|first| first.number != number) {
            return true;
        }
        match self.sent.pop_front().map(|sent| sent.what) {
            Some(Parse::Named(name, statement, since)) => {
                self.server.add(Arc::clone(&statement), &self.world, since);
                self.added.push((Arc::clone(&statement), Arc::clone(&self.world)));
                let style = self.world.style.clone();
                self.named.insert(name, NamedStatement { statement, since, style });
                true
            }
            Some(Parse::Ours(ours)) => {
                if let Some((statement, serial)) = ours {
                    self.added.push((Arc::clone(&statement), Arc::clone(&self.world)));
                    self.server.add(statement, &self.world, serial);
                }
                false
            }
            Some(Parse::Unnamed) | None => true,
        }
    }

    /// The answer to a Sync has come, before which so many Parse messages had been sent: those without an answer failed.
    pub fn synced(&mut self, parses: u32) {
        self.added.clear();
        let is_answered = |number: u32| (parses.wrapping_sub(number) as i32) > 0;
        while self.deallocated.front().is_some_and(|(number, _)| is_answered(*number)) {
            self.deallocated.pop_front();
        }
        while self.sent.front().is_some_and(|first| is_answered(first.number)) {
            self.sent.pop_front();
            // If it was that of the unnamed one, the server may have another client's.
            self.unnamed_here = false;
        }
    }

    /// A command was completed.
    pub fn complete(&mut self, tag: &[u8]) {
        match tag {
            b"DISCARD ALL" | b"DEALLOCATE ALL" => {
                self.server.clear();
                self.named.clear();
            }
            b"DEALLOCATE" => {
                if let Some((_, Some((name, serial)))) = self.deallocated.pop_front() {
                    self.named.remove(&name);
                    // Others may have it, too, and would be told to use what is gone.
                    self.server.forget(serial);
                }
            }
            _ => {}
        }
    }

    /// The server was asked, and has these statements of the protocol.
    pub fn learn(&mut self, listed: &BTreeSet<Box<[u8]>>) {
        self.server.learn(listed);
    }

    /// A text of the server's with the client's names for statements. None: it has none of ours.
    pub fn in_names_of_client(&self, text: &[u8]) -> Option<Vec<u8>> {
        let at = text.windows(NOBODYS_NAME.len()).position(|w| w == NOBODYS_NAME)?;
        let named = text.get(at..at + NAME_BYTES);
        let (_, name) = self.awaited.iter().find(|(serial, _)| named == Some(&serial.name()[..]))?;
        Some([&text[..at], name, &text[at + NAME_BYTES..]].concat())
    }

    /// Statements that the server at hand is to close.
    pub fn to_close(&mut self) -> Vec<PrepareSerial> {
        self.server.to_close()
    }

    /// How many statements the client has.
    pub fn len(&self) -> usize {
        self.named.len()
    }

    pub fn is_empty(&self) -> bool {
        self.named.is_empty()
    }
}

/// How many of these messages are answered with a ReadyForQuery.
fn ready_count(mut messages: &[u8]) -> u32 {
    let mut count = 0;
    while let Some((header, _)) = messages.split_first_chunk::<HEADER_BYTES>() {
        count += u32::from(matches!(header[0], b'Q' | b'S'));
        let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize;
        messages = messages.get(length + 1..).unwrap_or_default();
    }
    count
}

/// A message with a statement's name in it.
#[derive(Clone, Copy)]
struct Reference<'a> {
    header: &'a [u8; HEADER_BYTES],
    /// What stands before the name.
    before: &'a [u8],
    name: &'a [u8],
}

impl Reference<'_> {
    /// Puts its beginning, with another name.
    fn to(self, name: &[u8], out: &mut Vec<u8>) -> Rewritten {
        let [tag, length @ ..] = self.header;
        // The whole message may be longer than what is seen of it; a length that is nonsense was refused before.
        let length = u32::from_be_bytes(*length) as usize + name.len() - self.name.len();
        out.push(*tag);
        out.extend_from_slice(&(length as u32).to_be_bytes());
        out.extend_from_slice(self.before);
        put_c_string(out, name);
        Rewritten { head: HEADER_BYTES + self.before.len() + self.name.len() + 1, ..Rewritten::default() }
    }
}

fn put_parse(out: &mut Vec<u8>, name: &[u8], body: &[u8]) {
    let start = begin(out, b'P');
    put_c_string(out, name);
    out.extend_from_slice(body);
    end(out, start);
}

#[cfg(test)]
mod tests;
