//! Maps a pooled client's statement names to generated names on its current server. Pure.
//!
//! Messages and SQL texts (`sql_texts.rs`) that name a statement are rewritten. If the server lacks the
//! statement, the proxy inserts a Parse into the same batch and drops its ParseComplete. If that Parse fails,
//! the client gets the error as the reply to its own message.
//!
//! Only clients with equal [`PlanSettings`] and equal [descriptions](super::descriptions) share statements.

mod sql_texts;

use super::descriptions::{RowType, StatementDescription, put_describe, put_marker, put_parse};
use super::prepared::{PreparedStatements, StatementTexts};
use super::restore::{begin_savepoint, read_as, roll_back_savepoint};
use super::settings::{ReadingStyle, SessionSettings};
use super::statement_cache::{
    CachedStatement, ClientStatements, NAME_BYTES, NamedStatement, PlanSettings, PrepareSerial, ServerCopy,
    ServerStatements, StatementCache, UNUSED_NAME,
};
use crate::codec::frontend::is_all_text;
use crate::codec::header::{HEADER_BYTES, c_string};
use crate::codec::reply::{message as put_message, put_c_string};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Size limit for keeping the unnamed statement beyond its batch.
const MAX_UNNAMED_BYTES: usize = 64 * 1024;

/// Statements per pipeline whose names are translated in errors.
const MAX_AWAITED: usize = 64;

/// Statements per client, including those whose text is not remembered.
const MAX_NAMED: usize = 16 * 1024;

/// An unanswered Parse and its index in the session.
#[derive(Debug)]
struct Sent {
    number: u32,
    parse: Parse,
}

#[derive(Debug)]
enum Parse {
    /// The client's named statement.
    Named(Box<[u8]>, Arc<CachedStatement>, PrepareSerial),
    /// The client's unnamed statement.
    Unnamed,
    /// Inserted by the proxy. None: the unnamed statement.
    Ours(Option<(Arc<CachedStatement>, PrepareSerial)>),
}

/// The client's and the server's name of a DEALLOCATE's target. None: not a protocol-level statement.
type Deallocated = Option<(Box<[u8]>, PrepareSerial)>;

/// The copy whose row type is being checked.
#[derive(Debug)]
enum Checking {
    Named(Arc<CachedStatement>, Arc<PlanSettings>, PrepareSerial),
    Unnamed,
}

#[derive(Clone, Copy, Debug)]
pub struct MessageToRewrite<'a> {
    /// The buffered part of the message.
    pub seen: &'a [u8],
    /// The message is complete and, if a named Parse, remembered. Otherwise the session stays on this server.
    pub whole: bool,
    /// Parse messages that were sent before it.
    pub parses: u32,
    /// No request is in flight, so the proxy's own requests may precede it.
    pub begins: bool,
    /// The transaction has failed.
    pub failed: bool,
    /// A transaction block is open.
    pub in_block: bool,
}

/// What is sent in place of a message's first bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rewritten {
    /// The number of bytes replaced.
    pub head: usize,
    /// The proxy inserted a Parse.
    pub parses: bool,
    /// A Describe follows that Parse, and must show this row type.
    pub checks: Option<RowType>,
    /// The number of requests inserted before that, each answered by ReadyForQuery.
    pub exchanges: u32,
}

/// Where the rewritten beginning of a message is put.
#[derive(Debug, Default)]
pub struct RewriteBuffer {
    pub exchanges: Vec<u8>,
    pub head: Vec<u8>,
}

impl RewriteBuffer {
    pub fn clear(&mut self) {
        self.exchanges.clear();
        self.head.clear();
    }
}

#[derive(Debug)]
pub struct StatementNames {
    all: Arc<StatementCache>,
    named: ClientStatements,
    /// The unnamed statement's text and parameter types.
    unnamed: Option<Vec<u8>>,
    unnamed_rows: Option<RowType>,
    /// `unnamed` declares all parameter types, and `unnamed_rows` is known.
    unnamed_is_described: bool,
    /// The current server has the unnamed statement.
    unnamed_here: bool,
    plan_settings: Arc<PlanSettings>,
    settings: SessionSettings,
    server: ServerStatements,
    sent: VecDeque<Sent>,
    checking: Option<Checking>,
    /// The client has statements that were prepared under another style.
    has_others: bool,
    /// Prepared by inserted requests before the request in flight.
    exchanged: Vec<(Arc<CachedStatement>, Arc<PlanSettings>)>,
    /// Prepared since the last ReadyForQuery, so a reported style change may affect them.
    added: Vec<(Arc<CachedStatement>, Arc<PlanSettings>)>,
    /// The DEALLOCATEs in flight, by the number of Parse messages before each.
    deallocated: VecDeque<(u32, Deallocated)>,
    /// Client names of statements whose Parse may still fail, for translating errors.
    awaited: Vec<(PrepareSerial, Box<[u8]>)>,
}

impl StatementNames {
    pub fn new(all: Arc<StatementCache>) -> StatementNames {
        let (named, server, sent) = (ClientStatements::new(), ServerStatements::default(), VecDeque::new());
        let plan_settings = all.plan_settings(&SessionSettings::default(), &ReadingStyle::default());
        let settings = SessionSettings::default();
        StatementNames {
            all,
            named,
            unnamed: None,
            unnamed_rows: None,
            unnamed_is_described: false,
            unnamed_here: false,
            plan_settings,
            settings,
            server,
            sent,
            checking: None,
            has_others: false,
            exchanged: Vec::new(),
            added: Vec::new(),
            deallocated: VecDeque::new(),
            awaited: Vec::new(),
        }
    }

    /// The statements that the current server has.
    pub fn on_server(&self) -> &ServerStatements {
        &self.server
    }

    #[inline]
    pub fn set_plan_settings(&mut self, settings: &SessionSettings, style: &ReadingStyle) {
        if self.settings != *settings || self.plan_settings.style != *style {
            self.settings = settings.clone();
            self.plan_settings = self.all.plan_settings(settings, style);
            self.has_others = self
                .named
                .values()
                .any(|named| !Arc::ptr_eq(&self.plan_settings_of(named), &self.plan_settings));
        }
    }

    /// A request changed the style. The server's copies that it prepared have an uncertain style and are
    /// closed; `prepared` knows the style of the client's statements.
    #[cold]
    pub fn restyled(&mut self, settings: &SessionSettings, prepared: &PreparedStatements) {
        for (statement, plan_settings) in std::mem::take(&mut self.added) {
            self.server.leave_to_close(&statement, &plan_settings);
        }
        for (name, known) in prepared.statements() {
            if let Some(named) = self.named.get_mut(name) {
                named.style = known.style.clone();
            }
        }
        self.set_plan_settings(settings, prepared.style());
    }

    /// Takes over the statements of a new server.
    pub fn attach(&mut self, server: ServerStatements) {
        self.server = server;
        self.unnamed_here = false;
    }

    /// Returns the server's statements, which stay with it.
    pub fn detach(&mut self) -> ServerStatements {
        self.sent.clear();
        self.checking = None;
        self.exchanged.clear();
        self.added.clear();
        self.deallocated.clear();
        self.unnamed_here = false;
        std::mem::take(&mut self.server)
    }

    /// Adds statements of the client that no server has.
    pub(crate) fn add_statements(&mut self, statements: &StatementTexts) {
        for (name, prepared) in statements {
            let statement = self.all.described(prepared.text(), prepared.rows);
            let named = NamedStatement { statement, since: self.all.serial(), style: prepared.style.clone() };
            self.named.insert(name.clone(), named);
        }
    }

    pub fn is_full(&self) -> bool {
        self.named.len() + self.sent.len() >= MAX_NAMED
    }

    /// Rewrites the beginning of a message into `out`, which is empty. None: it is sent as it is.
    pub fn rewrite(&mut self, message: MessageToRewrite<'_>, out: &mut RewriteBuffer) -> Option<Rewritten> {
        if message.begins {
            self.exchanged.clear();
            self.awaited.clear();
            self.deallocated.clear();
            // A Query's text shows which statements it uses.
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

    /// Prepares all statements of another style. That is possible only before a request, and any of its
    /// messages may use them.
    #[cold]
    fn prepare_others(&mut self, in_block: bool, out: &mut RewriteBuffer) {
        let others: Vec<_> = self.named.values().cloned().collect();
        for named in others {
            let plan_settings = self.plan_settings_of(&named);
            if !Arc::ptr_eq(&plan_settings, &self.plan_settings)
                && self.copy_on_server(&named, &plan_settings).is_none()
            {
                self.prepare_first(&named, &plan_settings, in_block, out);
            }
        }
    }

    fn rewrite_itself(
        &mut self,
        message: MessageToRewrite<'_>,
        out: &mut RewriteBuffer,
    ) -> Option<Rewritten> {
        let (header, body) = message.seen.split_first_chunk::<HEADER_BYTES>()?;
        match header[0] {
            b'Q' => {
                // A Query destroys the unnamed statement.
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
                if name.starts_with(UNUSED_NAME) {
                    return Some(Reference { header, before: b"S", name }.to(UNUSED_NAME, &mut out.head));
                }
                if name.is_empty() {
                    self.unnamed = None;
                    return None;
                }
                let in_flight = self.serial_in_flight(name);
                if let Some(serial) = in_flight {
                    self.sent
                        .retain(|sent| !matches!(&sent.parse, Parse::Named(_, _, its) if *its == serial));
                    self.server.close_later(serial);
                }
                // An unknown name may come from SQL PREPARE and passes unchanged.
                if self.named.remove(name).is_none() && in_flight.is_none() {
                    return None;
                }
                // Other clients may use the server's copy. Closing a missing statement is no error.
                Some(Reference { header, before: b"S", name }.to(UNUSED_NAME, &mut out.head))
            }
            _ => None,
        }
    }

    /// Applies a Close or Query that the proxy answers itself.
    pub fn forget(&mut self, message: &[u8]) {
        let of = MessageToRewrite {
            seen: message,
            whole: true,
            parses: 0,
            begins: false,
            failed: false,
            in_block: false,
        };
        self.rewrite(of, &mut RewriteBuffer::default());
    }

    fn parse(
        &mut self,
        header: &[u8; HEADER_BYTES],
        body: &[u8],
        message: MessageToRewrite<'_>,
        out: &mut RewriteBuffer,
    ) -> Option<Rewritten> {
        let (name, rest) = c_string(body)?;
        if name.is_empty() {
            (self.unnamed_here, self.unnamed_rows, self.unnamed_is_described) = (true, None, false);
            let renamed = message
                .whole
                .then(|| c_string(rest))
                .flatten()
                .and_then(|(text, behind)| Some((self.rename_in(text, message, out)?, behind)));
            // `rename_in` may have inserted a Parse.
            let parses = !out.head.is_empty();
            let number = message.parses.wrapping_add(u32::from(parses));
            self.sent.push_back(Sent { number, parse: Parse::Unnamed });
            if let Some((text, behind)) = renamed {
                // Not kept, because the rewritten name is valid only on this server.
                self.unnamed = None;
                put_parse(&mut out.head, b"", &[&text, &b"\0"[..], behind].concat());
                return Some(Rewritten { head: message.seen.len(), parses, ..Rewritten::default() });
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
        // An incomplete statement works only on this server and pins the session.
        let statement = if message.whole { self.all.statement(rest) } else { self.all.partial() };
        self.sent
            .push_back(Sent { number: message.parses, parse: Parse::Named(name.into(), statement, serial) });
        Some(Reference { header, before: b"", name }.to(&serial.name(), &mut out.head))
    }

    /// The name is already in use. Sending the server's name for it makes the server raise the error.
    #[cold]
    fn parse_taken(
        &mut self,
        header: &[u8; HEADER_BYTES],
        name: &[u8],
        message: MessageToRewrite<'_>,
        out: &mut RewriteBuffer,
    ) -> Option<Rewritten> {
        let rewritten = self.refer(Reference { header, before: b"", name }, message, out);
        let named = self.named.get(name).cloned()?;
        let plan_settings = self.plan_settings_of(&named);
        if let Some(copy) = self.copy_on_server(&named, &plan_settings) {
            self.await_by_name(copy.serial, name);
        }
        rewritten
    }

    /// Arranges for errors to show the client's name.
    fn await_by_name(&mut self, serial: PrepareSerial, name: &[u8]) {
        if self.awaited.len() < MAX_AWAITED && !self.awaited.iter().any(|(known, _)| *known == serial) {
            self.awaited.push((serial, name.into()));
        }
    }

    /// A message that uses a statement.
    fn refer(
        &mut self,
        reference: Reference<'_>,
        message: MessageToRewrite<'_>,
        out: &mut RewriteBuffer,
    ) -> Option<Rewritten> {
        let parses = message.parses;
        if reference.name.is_empty() {
            if self.unnamed_here {
                return None;
            }
            // With types that are inferred again, binary values could be misread.
            let is_safe = self.unnamed_is_described
                || reference.header[0] != b'B'
                || is_all_text(&message.seen[HEADER_BYTES..]);
            let Some(unnamed) = self.unnamed.as_ref().filter(|_| is_safe) else {
                // The client must not reach another client's unnamed statement.
                return Some(reference.to(UNUSED_NAME, &mut out.head));
            };
            put_parse(&mut out.head, b"", unnamed);
            self.unnamed_here = true;
            self.sent.push_back(Sent { number: parses, parse: Parse::Ours(None) });
            let checks = self.unnamed_rows;
            if checks.is_some() {
                put_describe(&mut out.head, b"");
                self.checking = Some(Checking::Unnamed);
            }
            return Some(Rewritten { parses: true, checks, ..reference.to(b"", &mut out.head) });
        }
        if reference.name.starts_with(UNUSED_NAME) {
            // Generated names are visible on the server, but may belong to other clients.
            return Some(reference.to(UNUSED_NAME, &mut out.head));
        }
        if let Some(serial) = self.serial_in_flight(reference.name) {
            // In a failed block the Parse fails, and the client's older statement of that name is not missing.
            if !(message.failed && self.named.contains_key(reference.name)) {
                self.await_by_name(serial, reference.name);
            }
            return Some(reference.to(&serial.name(), &mut out.head));
        }
        // An unknown name comes from SQL PREPARE, which pins the session, or the server reports it as
        // missing.
        let named = self.named.get(reference.name).cloned()?;
        let plan_settings = self.plan_settings_of(&named);
        // A Parse of a name in use fails whatever the rows are.
        let checks = named.statement.rows().filter(|_| reference.header[0] != b'P');
        let is_current = Arc::ptr_eq(&plan_settings, &self.plan_settings);
        let (serial, plan_settings) = match self.copy_on_server(&named, &plan_settings) {
            Some(copy) if copy.is_checked || checks.is_none() => {
                return Some(reference.to(&copy.serial.name(), &mut out.head));
            }
            Some(copy) if !is_current => (copy.serial, plan_settings),
            // In a failed transaction the Parse fails with the error that the client's message would get.
            _ if is_current || message.failed => {
                (self.prepare_behind(&named, parses, out), Arc::clone(&self.plan_settings))
            }
            // Preparing it now would change the meaning of its literals.
            _ if !message.begins => return Some(reference.to(UNUSED_NAME, &mut out.head)),
            _ => (self.prepare_first(&named, &plan_settings, message.in_block, out), plan_settings),
        };
        if checks.is_some() {
            if out.head.is_empty() {
                put_marker(&mut out.head);
            }
            put_describe(&mut out.head, &serial.name());
            self.checking = Some(Checking::Named(named.statement, plan_settings, serial));
        }
        let parses = !out.head.is_empty();
        Some(Rewritten { parses, checks, ..reference.to(&serial.name(), &mut out.head) })
    }

    /// The check that [`Rewritten::checks`] began is over.
    pub fn end_check(&mut self, has_passed: bool) {
        match self.checking.take() {
            Some(Checking::Named(statement, plan_settings, serial)) => {
                self.server.end_check(&statement, &plan_settings, serial, has_passed);
            }
            Some(Checking::Unnamed) => self.unnamed_here = has_passed,
            None => {}
        }
    }

    /// Fixes the types of the statement that the server has just prepared for the client.
    pub fn described(&mut self, description: &StatementDescription) {
        if description.name.is_empty() {
            self.unnamed = self.unnamed.as_deref().map(|unnamed| description.declare_in(unnamed));
            (self.unnamed_rows, self.unnamed_is_described) = (description.rows, true);
        } else if let Some(named) = self.named.get_mut(&description.name) {
            let described =
                self.all.described(&description.declare_in(named.statement.body()), description.rows);
            self.server.describe(&named.statement, &described, &self.plan_settings);
            self.added.push((Arc::clone(&described), Arc::clone(&self.plan_settings)));
            named.statement = described;
        }
    }

    /// A statement whose Parse is in flight counts as present: if the Parse fails, later messages fail too.
    pub fn serial_in_flight(&self, name: &[u8]) -> Option<PrepareSerial> {
        self.sent.iter().rev().find_map(|sent| match &sent.parse {
            Parse::Named(sent, _, serial) if **sent == *name => Some(*serial),
            _ => None,
        })
    }

    /// Inserts a Parse into the current batch, after `parses` others.
    fn prepare_behind(
        &mut self,
        named: &NamedStatement,
        parses: u32,
        out: &mut RewriteBuffer,
    ) -> PrepareSerial {
        let serial = self.all.serial();
        put_parse(&mut out.head, &serial.name(), named.statement.body());
        let what = Parse::Ours(Some((Arc::clone(&named.statement), serial)));
        self.sent.push_back(Sent { number: parses, parse: what });
        serial
    }

    /// The settings under which the statement means what the client prepared.
    fn plan_settings_of(&self, named: &NamedStatement) -> Arc<PlanSettings> {
        if named.style == self.plan_settings.style
            || ReadingStyle::is_without_effect_on(named.statement.body())
        {
            return Arc::clone(&self.plan_settings);
        }
        self.all.plan_settings(&self.settings, &named.style)
    }

    /// Includes statements whose inserted Parse is in flight.
    fn copy_on_server(&mut self, named: &NamedStatement, plan_settings: &PlanSettings) -> Option<ServerCopy> {
        let ours = self.sent.iter().rev().find_map(|sent| match &sent.parse {
            Parse::Ours(Some((sent, serial))) if Arc::ptr_eq(sent, &named.statement) => Some(*serial),
            _ => None,
        });
        let ours =
            ours.filter(|serial| *serial >= named.since && std::ptr::eq(plan_settings, &*self.plan_settings));
        let ours = ours.map(|serial| ServerCopy { serial, is_checked: false });
        ours.or_else(|| self.server.find(&named.statement, plan_settings, named.since))
    }

    /// Prepares a statement in separate requests before the client's message.
    fn prepare_first(
        &mut self,
        named: &NamedStatement,
        plan_settings: &Arc<PlanSettings>,
        in_block: bool,
        out: &mut RewriteBuffer,
    ) -> PrepareSerial {
        let serial = self.all.serial();
        let other = plan_settings.style != self.plan_settings.style;
        if in_block {
            out.exchanges.extend(begin_savepoint(&plan_settings.style, &self.plan_settings.style));
        } else if other {
            out.exchanges.extend(read_as(&plan_settings.style, &self.plan_settings.style).bytes);
        }
        put_parse(&mut out.exchanges, &serial.name(), named.statement.body());
        put_message(&mut out.exchanges, b'S', |_| {});
        if in_block {
            out.exchanges.extend(roll_back_savepoint());
        } else if other {
            out.exchanges.extend(read_as(&self.plan_settings.style, &plan_settings.style).bytes);
        }
        self.server.add(Arc::clone(&named.statement), plan_settings, serial);
        self.exchanged.push((Arc::clone(&named.statement), Arc::clone(plan_settings)));
        serial
    }

    /// An inserted request failed, so the statements prepared that way may be missing.
    #[cold]
    pub fn exchange_failed(&mut self) {
        for (statement, plan_settings) in std::mem::take(&mut self.exchanged) {
            self.server.leave_to_close(&statement, &plan_settings);
        }
    }

    /// Handles a ParseComplete. Returns false if the proxy inserted that Parse.
    pub fn parse_complete(&mut self, number: u32) -> bool {
        if self.sent.front().is_none_or(|first| first.number != number) {
            return true;
        }
        match self.sent.pop_front().map(|sent| sent.parse) {
            Some(Parse::Named(name, statement, since)) => {
                self.server.add(Arc::clone(&statement), &self.plan_settings, since);
                self.added.push((Arc::clone(&statement), Arc::clone(&self.plan_settings)));
                let style = self.plan_settings.style.clone();
                self.named.insert(name, NamedStatement { statement, since, style });
                true
            }
            Some(Parse::Ours(ours)) => {
                if let Some((statement, serial)) = ours {
                    self.added.push((Arc::clone(&statement), Arc::clone(&self.plan_settings)));
                    self.server.add(statement, &self.plan_settings, serial);
                }
                false
            }
            Some(Parse::Unnamed) | None => true,
        }
    }

    /// A Sync that followed `parses` Parse messages was answered. The unanswered ones among them failed.
    pub fn synced(&mut self, parses: u32) {
        self.added.clear();
        let is_answered = |number: u32| (parses.wrapping_sub(number) as i32) > 0;
        while self.deallocated.front().is_some_and(|(number, _)| is_answered(*number)) {
            self.deallocated.pop_front();
        }
        let is_unnamed = |sent: &Sent| matches!(sent.parse, Parse::Unnamed);
        let mut has_lost_unnamed = false;
        while self.sent.front().is_some_and(|first| is_answered(first.number)) {
            has_lost_unnamed |= self.sent.pop_front().is_some_and(|sent| is_unnamed(&sent));
            // After a failed unnamed Parse the server may still hold another client's statement.
            self.unnamed_here = false;
        }
        if has_lost_unnamed && !self.sent.iter().any(is_unnamed) {
            self.unnamed = None;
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
                    // Other clients that share the statement must prepare it again.
                    self.server.forget(serial);
                }
            }
            _ => {}
        }
    }

    /// Applies the server's list of protocol-level statements.
    pub fn learn(&mut self, listed: &BTreeSet<Box<[u8]>>) {
        self.server.learn(listed);
    }

    /// Replaces a generated name in a server's message by the client's. None if there is none.
    pub fn in_names_of_client(&self, text: &[u8]) -> Option<Vec<u8>> {
        let at = text.windows(UNUSED_NAME.len()).position(|w| w == UNUSED_NAME)?;
        let named = text.get(at..at + NAME_BYTES);
        let (_, name) = self.awaited.iter().find(|(serial, _)| named == Some(&serial.name()[..]))?;
        Some([&text[..at], name, &text[at + NAME_BYTES..]].concat())
    }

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
    /// The bytes before the name.
    before: &'a [u8],
    name: &'a [u8],
}

impl Reference<'_> {
    /// Appends the start of the message with another name.
    fn to(self, name: &[u8], out: &mut Vec<u8>) -> Rewritten {
        let [tag, length @ ..] = self.header;
        // Use the header's length, which was validated earlier: the message may be only partly buffered.
        let length = u32::from_be_bytes(*length) as usize + name.len() - self.name.len();
        out.push(*tag);
        out.extend_from_slice(&(length as u32).to_be_bytes());
        out.extend_from_slice(self.before);
        put_c_string(out, name);
        Rewritten { head: HEADER_BYTES + self.before.len() + self.name.len() + 1, ..Rewritten::default() }
    }
}

#[cfg(test)]
mod tests;
