//! Prepared statements of pooled clients.
//!
//! Each text is stored once per node for each set of parameter types and row type ([`CachedStatement`]). On a
//! server it gets a name that is never reused, so no Close has to precede a Parse. A server's copy that is older
//! than the client's last Parse is prepared again, because PostgreSQL may refuse it for a change that no
//! description shows, such as that of a collation.

use super::descriptions::RowType;
use super::settings::{ReadingStyle, SessionSettings};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// Statements per server. The least recently used ones are closed.
const MAX_ON_SERVER: usize = 1024;
/// Bytes of statement text per server.
const MAX_BYTES_ON_SERVER: usize = 4 * 1024 * 1024;
/// Statements are closed in batches of this size.
const CLOSE_AT_ONCE: usize = 64;

const PRUNE_PLAN_SETTINGS_AT: usize = 64;

/// A Parse body without the name: text and parameter types.
#[derive(Debug)]
pub struct CachedStatement {
    id: u64,
    body: Arc<[u8]>,
    rows: Option<RowType>,
    all: Weak<StatementCache>,
}

impl CachedStatement {
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// The row type that its clients expect.
    pub fn rows(&self) -> Option<RowType> {
        self.rows
    }
}

impl Drop for CachedStatement {
    fn drop(&mut self) {
        if let Some(all) = self.all.upgrade() {
            let mut texts = all.texts.lock();
            // Another client may have cached the same text since the last reference was dropped.
            let key = (Arc::clone(&self.body), self.rows);
            if texts.get(&key).is_some_and(|known| known.strong_count() == 0) {
                texts.remove(&key);
            }
        }
    }
}

/// The order in which statements were prepared, over all servers of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PrepareSerial(u64);

impl PrepareSerial {
    /// The statement's name on a server, which no driver uses.
    pub fn name(self) -> [u8; NAME_BYTES] {
        let mut name = [0; NAME_BYTES];
        name[..2].copy_from_slice(UNUSED_NAME);
        for (at, digit) in name[2..].iter_mut().enumerate() {
            let nibble = self.0 >> (60 - 4 * at) & 0xf;
            *digit = b"0123456789abcdef"[nibble as usize];
        }
        name
    }
}

/// Length of generated names.
pub const NAME_BYTES: usize = 18;

/// The prefix of generated names. No statement has exactly this name.
pub const UNUSED_NAME: &[u8] = b"\x01q";

/// Whether a server's message contains a generated name.
pub fn names_a_statement(text: &[u8]) -> bool {
    let at = text.windows(UNUSED_NAME.len()).position(|part| part == UNUSED_NAME);
    at.and_then(|at| text.get(at + UNUSED_NAME.len()..))
        .and_then(|rest| rest.first())
        .is_some_and(u8::is_ascii_hexdigit)
}

/// The settings under which a statement was prepared. Its plan may depend on them.
#[derive(Debug)]
pub struct PlanSettings {
    number: u64,
    pub settings: SessionSettings,
    pub style: ReadingStyle,
}

/// Clients that differ only in other settings share statements.
fn bears_on_plans(name: &[u8]) -> bool {
    !name.ends_with(b"_timeout") && !matches!(name, b"application_name" | b"client_min_messages")
}

type StatementKey = (Arc<[u8]>, Option<RowType>);

/// All statements of a node.
#[derive(Debug, Default)]
pub struct StatementCache {
    worlds: Mutex<HashMap<(SessionSettings, ReadingStyle), Weak<PlanSettings>>>,
    texts: Mutex<HashMap<StatementKey, Weak<CachedStatement>>>,
    ids: AtomicU64,
    serials: AtomicU64,
}

impl StatementCache {
    /// Interns a statement whose row type is not known yet.
    pub fn statement(self: &Arc<Self>, body: &[u8]) -> Arc<CachedStatement> {
        self.described(body, None)
    }

    /// Interns a statement.
    pub fn described(self: &Arc<Self>, body: &[u8], rows: Option<RowType>) -> Arc<CachedStatement> {
        let key: StatementKey = (body.into(), rows);
        let mut texts = self.texts.lock();
        if let Some(known) = texts.get(&key).and_then(Weak::upgrade) {
            return known;
        }
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let statement =
            Arc::new(CachedStatement { id, body: Arc::clone(&key.0), rows, all: Arc::downgrade(self) });
        texts.insert(key, Arc::downgrade(&statement));
        statement
    }

    /// Interns the settings that affect plans.
    pub fn plan_settings(
        self: &Arc<Self>,
        settings: &SessionSettings,
        style: &ReadingStyle,
    ) -> Arc<PlanSettings> {
        let mut settings = settings.clone();
        settings.retain(|name, _| bears_on_plans(name));
        let mut worlds = self.worlds.lock();
        let key = (settings, style.clone());
        if let Some(known) = worlds.get(&key).and_then(Weak::upgrade) {
            return known;
        }
        if worlds.len() >= PRUNE_PLAN_SETTINGS_AT && worlds.len().is_power_of_two() {
            worlds.retain(|_, world| world.strong_count() > 0);
        }
        let number = self.ids.fetch_add(1, Ordering::Relaxed);
        let world = Arc::new(PlanSettings { number, settings: key.0.clone(), style: key.1.clone() });
        worlds.insert(key, Arc::downgrade(&world));
        world
    }

    /// An unshared statement whose body is not fully known.
    pub fn partial(self: &Arc<Self>) -> Arc<CachedStatement> {
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        Arc::new(CachedStatement { id, body: Arc::default(), rows: None, all: Weak::new() })
    }

    pub fn serial(&self) -> PrepareSerial {
        PrepareSerial(self.serials.fetch_add(1, Ordering::Relaxed))
    }
}

/// A statement as one server has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerCopy {
    pub serial: PrepareSerial,
    /// It has the statement's row type. From then on PostgreSQL refuses it if that would change.
    pub is_checked: bool,
}

#[derive(Debug)]
struct Prepared {
    serial: PrepareSerial,
    is_checked: bool,
    used: u64,
    /// Keeps both interned, so that their ids stay valid while a server has the statement.
    statement: Arc<CachedStatement>,
    _world: Arc<PlanSettings>,
}

/// The statements prepared on one server.
#[derive(Debug, Default)]
pub struct ServerStatements {
    /// By statement id and number of the plan settings.
    prepared: HashMap<(u64, u64), Prepared>,
    /// Total size of their texts.
    bytes: usize,
    uses: u64,
    /// Statements to close.
    left: Vec<PrepareSerial>,
}

impl ServerStatements {
    /// The text of the statement that has this name on the server.
    pub fn text_of(&self, name: &[u8]) -> Option<&[u8]> {
        self.prepared
            .values()
            .find(|prepared| prepared.serial.name() == name)
            .map(|found| found.statement.body())
    }

    /// The server's copy for these settings, if it was prepared at `since` or later.
    pub fn find(
        &mut self,
        statement: &CachedStatement,
        world: &PlanSettings,
        since: PrepareSerial,
    ) -> Option<ServerCopy> {
        self.uses += 1;
        let prepared = self.prepared.get_mut(&(statement.id, world.number))?;
        prepared.used = self.uses;
        (prepared.serial >= since)
            .then_some(ServerCopy { serial: prepared.serial, is_checked: prepared.is_checked })
    }

    /// The server has prepared it.
    pub fn add(&mut self, statement: Arc<CachedStatement>, world: &Arc<PlanSettings>, serial: PrepareSerial) {
        self.uses += 1;
        let id = (statement.id, world.number);
        self.leave(id);
        self.bytes += statement.body.len();
        let (used, _world) = (self.uses, Arc::clone(world));
        self.prepared.insert(id, Prepared { serial, is_checked: false, used, statement, _world });
        while self.prepared.len() > MAX_ON_SERVER || self.bytes > MAX_BYTES_ON_SERVER {
            let Some((id, _)) = self.prepared.iter().min_by_key(|(_, p)| p.used) else { break };
            self.leave(*id);
        }
    }

    /// The copy that a client's Parse has just made is known as `described` from now on.
    pub fn describe(
        &mut self,
        parsed: &CachedStatement,
        described: &Arc<CachedStatement>,
        world: &Arc<PlanSettings>,
    ) {
        if let Some(Prepared { serial, .. }) = self.prepared.remove(&(parsed.id, world.number)) {
            self.bytes -= parsed.body.len();
            self.add(Arc::clone(described), world, serial);
            self.end_check(described, world, serial, true);
        }
    }

    /// A copy that has not passed its check is closed, because the next one may.
    pub fn end_check(
        &mut self,
        statement: &CachedStatement,
        world: &PlanSettings,
        serial: PrepareSerial,
        has_passed: bool,
    ) {
        let id = (statement.id, world.number);
        match self.prepared.get_mut(&id).filter(|prepared| prepared.serial == serial) {
            Some(prepared) if has_passed => prepared.is_checked = true,
            Some(_) => self.leave(id),
            None => {}
        }
    }

    /// Queues a statement for closing.
    fn leave(&mut self, id: (u64, u64)) {
        if let Some(former) = self.prepared.remove(&id) {
            self.bytes -= former.statement.body.len();
            self.left.push(former.serial);
        }
    }

    /// For a statement that may not exist on the server. Closing a missing one is no error.
    pub fn leave_to_close(&mut self, statement: &CachedStatement, world: &PlanSettings) {
        self.leave((statement.id, world.number));
    }

    /// For a statement that its client closed before the server had confirmed it.
    pub fn close_later(&mut self, serial: PrepareSerial) {
        self.left.push(serial);
    }

    /// The statement was deallocated.
    pub fn forget(&mut self, serial: PrepareSerial) {
        let id = self.prepared.iter().find(|(_, prepared)| prepared.serial == serial).map(|(id, _)| *id);
        if let Some(former) = id.and_then(|id| self.prepared.remove(&id)) {
            self.bytes -= former.statement.body.len();
        }
    }

    /// Keeps only the statements that the server lists.
    pub fn learn(&mut self, listed: &BTreeSet<Box<[u8]>>) {
        let bytes = &mut self.bytes;
        self.prepared.retain(|_, prepared| {
            let stays = listed.contains(&prepared.serial.name()[..]);
            *bytes -= if stays { 0 } else { prepared.statement.body.len() };
            stays
        });
    }

    pub fn clear(&mut self) {
        *self = ServerStatements::default();
    }

    /// Whether a full batch awaits closing.
    pub fn has_to_close(&self) -> bool {
        self.left.len() >= CLOSE_AT_ONCE
    }

    /// Takes the batch if it is full.
    pub fn to_close(&mut self) -> Vec<PrepareSerial> {
        if self.has_to_close() { std::mem::take(&mut self.left) } else { Vec::new() }
    }
}

/// A client's statement.
#[derive(Clone, Debug)]
pub struct NamedStatement {
    pub statement: Arc<CachedStatement>,
    /// Its last Parse.
    pub since: PrepareSerial,
    /// How its literals are read.
    pub style: ReadingStyle,
}

/// Statements of one client, by its names for them.
pub type ClientStatements = BTreeMap<Box<[u8]>, NamedStatement>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_texts_share_a_statement_while_it_is_in_use() {
        let all = Arc::new(StatementCache::default());
        let one = all.statement(b"select 1\0\0\0");
        assert!(Arc::ptr_eq(&one, &all.statement(b"select 1\0\0\0")));
        assert!(!Arc::ptr_eq(&one, &all.statement(b"select 2\0\0\0")));
        assert_eq!(all.texts.lock().len(), 1, "nobody has the second any more");
        drop(one);
        assert!(all.texts.lock().is_empty());
    }

    #[test]
    fn a_server_has_a_statement_since_it_was_prepared_there_last() {
        let all = Arc::new(StatementCache::default());
        let statement = all.statement(b"select 1\0\0\0");
        let mut server = ServerStatements::default();
        let world = all.plan_settings(&SessionSettings::default(), &ReadingStyle::default());
        let [first, second] = [all.serial(), all.serial()];
        assert_eq!(server.find(&statement, &world, first), None);
        server.add(Arc::clone(&statement), &world, first);
        assert_eq!(server.find(&statement, &world, first).map(|copy| copy.serial), Some(first));
        assert_eq!(server.find(&statement, &world, second), None, "its client prepared it later");
        server.add(Arc::clone(&statement), &world, second);
        assert_eq!(server.find(&statement, &world, first).map(|copy| copy.serial), Some(second));
        assert_eq!(server.left, [first]);
        assert_eq!(&first.name()[..], b"\x01q0000000000000000");
        assert!(server.to_close().is_empty(), "not one by one");
        assert_eq!(server.bytes, statement.body.len());
        server.clear();
        assert_eq!((server.find(&statement, &world, first), server.bytes), (None, 0));
    }

    #[test]
    fn the_least_recently_used_statement_is_evicted() {
        let all = Arc::new(StatementCache::default());
        let mut server = ServerStatements::default();
        let world = all.plan_settings(&SessionSettings::default(), &ReadingStyle::default());
        let kept: Vec<_> = (0..=MAX_ON_SERVER + CLOSE_AT_ONCE)
            .map(|n| {
                let statement = all.statement(format!("select {n}\0\0\0").as_bytes());
                server.add(Arc::clone(&statement), &world, all.serial());
                server.find(&kept_first(&all), &world, PrepareSerial(0));
                statement
            })
            .collect();
        assert_eq!(server.prepared.len(), MAX_ON_SERVER);
        assert!(server.find(&kept[0], &world, PrepareSerial(0)).is_some(), "it was used all the time");
        assert_eq!(server.find(&kept[1], &world, PrepareSerial(0)), None);
        assert_eq!(server.to_close().len(), CLOSE_AT_ONCE + 1);
        assert!(server.to_close().is_empty());
    }

    fn kept_first(all: &Arc<StatementCache>) -> Arc<CachedStatement> {
        all.statement(b"select 0\0\0\0")
    }

    #[test]
    fn different_plan_settings_share_no_statement() {
        let all = Arc::new(StatementCache::default());
        let statement = all.statement(b"select current_setting('app.tenant')\0\0\0");
        let world = |name: &[u8], value: &[u8]| {
            let mut settings = SessionSettings::default();
            settings.set(name, value);
            all.plan_settings(&settings, &ReadingStyle::default())
        };
        let (one, other) = (world(b"app.tenant", b"1"), world(b"app.tenant", b"2"));
        let mut server = ServerStatements::default();
        server.add(Arc::clone(&statement), &one, all.serial());
        assert!(server.find(&statement, &world(b"app.tenant", b"1"), PrepareSerial(0)).is_some());
        assert!(server.find(&statement, &other, PrepareSerial(0)).is_none());
        let plain = all.plan_settings(&SessionSettings::default(), &ReadingStyle::default());
        assert!(Arc::ptr_eq(&plain, &world(b"application_name", b"x")), "a name is in no plan");
        server.learn(&BTreeSet::new());
        assert!(server.find(&statement, &one, PrepareSerial(0)).is_none() && server.bytes == 0);
    }
}
