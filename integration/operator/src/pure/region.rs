//! One region: its map, what its disks and its store hold, and the work that its daemons do by themselves.

use super::{Behaviour, OperatorCheck, OperatorFailure, REGIONS};
use crate::steps::OperatorStep;
use quorate_model::access::Verifier;
use quorate_model::backups::{ArchiveContents, ArchiveLife, ArchiveNote, ArchivePlace, BaseNote};
use quorate_model::regions::{Region, RegionPeer};
use quorate_model::settings::{ARCHIVE, ARCHIVE_KEEP, AWAKE_MEMORY, SESSIONS, SLEEP_AFTER, Setting, TIER};
use quorate_model::sleep::{SleepOffer, WakeCause};
use quorate_model::tenants::{HAS_KNOWN_PASSWORD, IS_NEW};
use quorate_model::{
    AccessCommand, BackupCommand, ClusterId, Command, Database, DatabaseChange, DatabaseId, Extensible,
    Facts, Lsn, NodeId, NodeRecord, OperationState, OperationStep, PartitionMap, Phase, Position,
    SettingOwner, Timeline,
};
use std::collections::{BTreeMap, BTreeSet};

pub const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
pub const LEADER: NodeId = NODES[0];
/// PostgreSQL does not start with this parameter on the modelled nodes.
pub const UNUSABLE_PARAMETER: &str = "huge_pages";
/// Enough for two awake databases.
const AWAKE_BYTES: u64 = 128 << 20;
const STORE: &str = "/archive";
const MAX_ROUNDS: usize = 100;

/// What PostgreSQL holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseContents {
    pub rows: BTreeSet<u32>,
    pub password: String,
}

/// What the accepted statements have promised of a database or a server. It is kept apart from the map.
#[derive(Clone, Debug, Default)]
pub struct Expectation {
    pub name: String,
    pub rows: BTreeSet<u32>,
    pub sessions: Option<String>,
    pub tier: Option<String>,
    pub retention: Option<String>,
    /// Only a server has a password.
    pub password: String,
    pub is_drill: bool,
}

impl Expectation {
    pub fn settings(&self) -> [(&'static Setting, &Option<String>); 3] {
        [(&SESSIONS, &self.sessions), (&TIER, &self.tier), (&ARCHIVE_KEEP, &self.retention)]
    }
}

pub struct PureRegion {
    pub name: &'static str,
    pub behaviour: Behaviour,
    pub map: PartitionMap,
    pub now_ms: u64,
    pub is_lost: bool,
    pub store_fails: bool,
    /// A copy has no entry until it is seeded.
    pub disks: BTreeMap<DatabaseId, DatabaseContents>,
    /// By folder, with the database's facts. An archive has no entry until its first base backup.
    pub store: BTreeMap<String, (DatabaseContents, Facts)>,
    pub expected: BTreeMap<DatabaseId, Expectation>,
    pub expected_servers: BTreeMap<String, Expectation>,
    /// For each followed server, the names that its owner had at the last news.
    pub owners_names: BTreeMap<String, BTreeSet<String>>,
}

impl PureRegion {
    pub fn new(side: usize, behaviour: Behaviour) -> Result<PureRegion, OperatorFailure> {
        let mut region = PureRegion {
            name: REGIONS[side],
            behaviour,
            map: PartitionMap { cluster: Some(ClusterId(side as u128 + 1)), ..PartitionMap::default() },
            now_ms: 1,
            is_lost: false,
            store_fails: false,
            disks: BTreeMap::new(),
            store: BTreeMap::new(),
            expected: BTreeMap::new(),
            expected_servers: BTreeMap::new(),
            owners_names: BTreeMap::new(),
        };
        region.register_nodes()?;
        let settings = [
            (ARCHIVE.name, STORE),
            (SLEEP_AFTER.name, "3600"),
            (AWAKE_MEMORY.name, &AWAKE_BYTES.to_string()),
        ];
        region.apply(Command::SetClusterSettings(
            settings.map(|(name, value)| (name.into(), value.into())).into(),
        ))?;
        let other = Region { peer: Some(RegionPeer::default()), ..Region::default() };
        region.map.regions.all.insert(REGIONS[1 - side].to_owned(), Extensible(other));
        Ok(region)
    }

    pub fn register_nodes(&mut self) -> Result<(), OperatorFailure> {
        let version = if self.is_current() { env!("CARGO_PKG_VERSION") } else { "0.9.0" };
        let record = |node| NodeRecord { version: version.to_owned(), ..NodeRecord::sample(node) };
        NODES.into_iter().try_for_each(|node| self.apply(Command::RegisterNode(record(node))))
    }

    pub fn is_current(&self) -> bool {
        self.behaviour == Behaviour::Current
    }

    /// For a command of the daemons, which must not be refused.
    pub fn apply(&mut self, command: Command) -> Result<(), OperatorFailure> {
        match self.map.apply(command) {
            Ok(_) => Ok(()),
            Err(error) => OperatorCheck::Progress.fail(format!("{} refuses its daemons: {error}", self.name)),
        }
    }

    pub fn change(&mut self, database: DatabaseId, change: DatabaseChange) -> Result<(), OperatorFailure> {
        self.apply(Command::Reconfigure { database, version: self.map.databases[&database].version, change })
    }

    /// The databases that take clients' commits, if necessary after a wake.
    pub fn serving(&self) -> impl Iterator<Item = &Database> {
        self.map
            .databases
            .values()
            .filter(|database| database.is_in_service() && !self.map.is_closed(database))
    }

    /// The life-cycle state of the database that a step names, in words.
    pub fn state_for(&self, step: &OperatorStep) -> String {
        if !step.uses_database() {
            return String::new();
        }
        let database = self.map.database_named(&step.server, &step.name).map(|database| database.id);
        let state =
            database.or(self.dropped_named(step).first().copied()).and_then(|id| self.map.lifecycle(id));
        let words = |state: quorate_model::Lifecycle| {
            format!("{:?} {:?} {:?}", state.existence, state.home, state.activity)
        };
        state.map_or("unknown".to_owned(), words).to_lowercase()
    }

    /// The latest first.
    pub fn dropped_named(&self, step: &OperatorStep) -> Vec<DatabaseId> {
        let name = format!("{}.{}", step.server, step.name);
        let records = self.map.tenants.dropped_by_age().into_iter().map(|kept| &kept.record);
        records.filter(|record| self.map.full_name(record) == name).map(|record| record.id).collect()
    }

    /// After a warning, a database is expected to have what it has.
    pub fn expect_as_found(&mut self, id: DatabaseId) {
        let database = &self.map.databases[&id];
        let own = |setting| self.map.own_setting(SettingOwner::Database(database), setting);
        let found = Expectation {
            name: database.name.clone(),
            rows: self.disks.get(&id).map(|disk| disk.rows.clone()).unwrap_or_default(),
            sessions: own(&SESSIONS),
            tier: own(&TIER),
            retention: own(&ARCHIVE_KEEP),
            ..Expectation::default()
        };
        self.expected.insert(id, found);
    }

    /// Each row is a commit, and later rows have higher numbers.
    pub fn wal_end(&self, id: DatabaseId) -> Option<Lsn> {
        Some(Lsn(self.disks.get(&id)?.rows.last().map_or(0, |row| u64::from(*row) + 1)))
    }

    pub fn settle(&mut self) -> Result<(), OperatorFailure> {
        for _ in 0..MAX_ROUNDS {
            let mut has_changed = false;
            for id in Vec::from_iter(self.map.databases.keys().copied()) {
                has_changed |= self.advance(id)?;
            }
            if !has_changed {
                return self.finish_archives();
            }
        }
        OperatorCheck::Progress.fail(format!("the databases of {} never come to rest", self.name))
    }

    /// Does a database's next piece of work. Returns whether there was one.
    fn advance(&mut self, id: DatabaseId) -> Result<bool, OperatorFailure> {
        let Some(database) = self.map.databases.get(&id).cloned() else { return Ok(false) };
        let is_draining = self.map.is_draining(&database);
        let current = database.current.clone();
        match database.phase {
            Phase::Creating => self.open(&database)?,
            Phase::Dropping => {
                if let Some(command) = self.wal_end(id).and_then(|end| self.map.record_commits_end(id, end)) {
                    self.apply(command)?;
                }
                self.end_operation(id)?;
            }
            Phase::Electing { coordinator } if is_draining => {
                let end = Position { epoch: database.epoch, lsn: Lsn(self.now_ms), timeline: Timeline(1) };
                self.change(id, DatabaseChange::HandOver { coordinator, current, end })?;
            }
            Phase::Electing { coordinator } => {
                self.change(id, DatabaseChange::Promote { coordinator, current })?;
                self.change(id, DatabaseChange::Stabilize { lineage: None })?;
            }
            Phase::Stable if self.maintain(&database)? => {}
            Phase::Stable if !is_draining => return Ok(false),
            Phase::Stable | Phase::Waking => {
                self.change(id, DatabaseChange::Elect { coordinator: LEADER })?
            }
            Phase::Asleep => {
                return match self.map.pending_work(&database, self.now_ms) {
                    // Two databases whose archives fail would otherwise take turns for ever.
                    Some((WakeCause::Repair, _)) if self.map.node_without_room(&database).is_some() => {
                        Ok(false)
                    }
                    Some((cause, _)) => self.begin_wake(id, cause),
                    None => Ok(false),
                };
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn open(&mut self, database: &Database) -> Result<(), OperatorFailure> {
        if self.map.parameters(database).contains_key(UNUSABLE_PARAMETER) {
            let server = self.map.servers[&database.server].name.clone();
            self.apply(Command::DropDatabase { server, name: database.name.clone(), now_ms: self.now_ms })?;
            return OperatorCheck::RestoreWorks
                .fail(format!("PostgreSQL does not start for {}", database.name));
        }
        let Some(operation) = database.operation else { return Ok(()) };
        self.disks.entry(database.id).or_default().password =
            self.map.servers[&database.server].verifier.clone();
        let change = Some((database.version, DatabaseChange::Stabilize { lineage: None }));
        self.apply(Command::Advance {
            operation,
            attempt: 0,
            step: OperationStep::Opening,
            change,
            now_ms: self.now_ms,
        })?;
        self.end_operation(database.id)
    }

    fn end_operation(&mut self, id: DatabaseId) -> Result<(), OperatorFailure> {
        let Some(operation) = self.map.databases[&id].operation else { return Ok(()) };
        self.apply(Command::EndOperation {
            operation,
            attempt: 0,
            state: OperationState::Done,
            now_ms: self.now_ms,
        })
    }

    /// The background work of a database that runs. Returns whether there was any.
    fn maintain(&mut self, database: &Database) -> Result<bool, OperatorFailure> {
        let is_new = self.map.has_flag(database.id, &IS_NEW);
        let first_sync = || {
            let facts = [IS_NEW.entry(false), HAS_KNOWN_PASSWORD.entry(true)].into();
            is_new.then_some(Command::SetDatabaseFacts { database: database.id, facts })
        };
        let command = (self.sync_password(database).or_else(first_sync))
            .or_else(|| self.roll_back(database))
            .or_else(|| self.archive(database));
        command.map_or(Ok(false), |command| self.apply(command).map(|()| true))
    }

    fn sync_password(&mut self, database: &Database) -> Option<Command> {
        let id = database.id;
        let disk = self.disks.get_mut(&id)?;
        if self.map.is_password_due(id) {
            disk.password.clone_from(&self.map.servers[&database.server].verifier);
            let verifier = Verifier(disk.password.clone());
            return Some(Command::Access(AccessCommand::PasswordSet { database: id, verifier }));
        }
        let former =
            Verifier(self.map.known_verifier(database).filter(|known| *known != disk.password)?.to_owned());
        Some(Command::Access(AccessCommand::AdoptPassword {
            database: id,
            former,
            verifier: Verifier(disk.password.clone()),
        }))
    }

    fn roll_back(&self, database: &Database) -> Option<Command> {
        self.map.parameters(database).get(UNUSABLE_PARAMETER)?;
        Some(self.map.roll_back_parameters(
            database,
            &[(UNUSABLE_PARAMETER.to_owned(), None)].into(),
            "no start",
        ))
    }

    fn archive(&mut self, database: &Database) -> Option<Command> {
        let id = database.id;
        let address = self.map.archive_policy(database).address?.to_owned();
        let Some(record) = self.map.backups.written(id) else {
            let place = ArchivePlace { address, folder: format!("{id}/{}", self.map.last_id), keys: None };
            let new = Some((place, uuid::Uuid::nil()));
            return Some(Command::Backup(BackupCommand::Arrange { database: id, new, now_ms: self.now_ms }));
        };
        let note = |note| Some(Command::Backup(BackupCommand::Note(record.id, note)));
        if record.is_failing != self.store_fails {
            return note(ArchiveNote::Failing(self.store_fails));
        }
        let disk = self.disks.get(&id).filter(|_| !self.store_fails)?.clone();
        let facts = self.map.database_facts.get(&id).cloned().unwrap_or_default();
        self.store.insert(record.place.folder.clone(), (disk, facts));
        let base = Some(BaseNote { finished_ms: self.now_ms, end: Lsn(1) });
        note(ArchiveNote::Contents(ArchiveContents { base, ..ArchiveContents::default() }))
            .filter(|_| record.contents.is_none())
    }

    /// The voters of a database that has stopped store the end of its WAL, while they have it.
    fn finish_archives(&mut self) -> Result<(), OperatorFailure> {
        let mut notes = Vec::new();
        for record in self.map.backups.all().filter(|_| !self.store_fails) {
            let ArchiveLife::Ended { at_ms, unfinished: Some(voters), .. } = &record.life else { continue };
            let id = record.id.database;
            let disk = self.disks.get(&id).filter(|_| !voters.is_empty() && self.map.lifecycle(id).is_some());
            let Some((disk, stored)) = disk.zip(self.store.get_mut(&record.place.folder)) else { continue };
            stored.0 = disk.clone();
            let note = |voter: &_| {
                BackupCommand::Note(record.id, ArchiveNote::FinishedFor { voter: *voter, drop_ms: *at_ms })
            };
            notes.extend(voters.iter().map(note));
        }
        notes.into_iter().try_for_each(|note| self.apply(Command::Backup(note)))
    }

    /// Puts other databases to sleep for it if that helps. Returns false if there is no memory.
    pub fn begin_wake(&mut self, id: DatabaseId, cause: WakeCause) -> Result<bool, OperatorFailure> {
        loop {
            if let Some(command) = self.map.wake(&self.map.databases[&id], cause, self.now_ms) {
                self.apply(command)?;
            }
            if !self.map.databases[&id].is_asleep() {
                return Ok(true);
            }
            let Some(idle) = self.map.databases.values().find(|other| self.may_sleep(other)) else {
                return Ok(false);
            };
            self.sleep(idle.id)?;
        }
    }

    pub fn may_sleep(&self, database: &Database) -> bool {
        let is_synced = !self.map.is_password_due(database.id) && !self.map.has_flag(database.id, &IS_NEW);
        database.is_stable() && is_synced && self.map.work_before_sleep(database, self.now_ms).is_none()
    }

    pub fn sleep(&mut self, id: DatabaseId) -> Result<(), OperatorFailure> {
        let database = &self.map.databases[&id];
        let offer = SleepOffer {
            signature: self.map.server_signature(database),
            end: self.wal_end(id).unwrap_or_default(),
            size_bytes: 0,
        };
        let to = Some(database.current.primary);
        // Release 0.9 took every sleeper's archive to be complete.
        let is_archived = !self.store_fails || !self.is_current();
        if let Some(command) = self.map.record_archive_before_sleep(id, offer.end, is_archived) {
            self.apply(command)?;
        }
        self.change(id, DatabaseChange::Switch { coordinator: LEADER, to })?;
        self.change(id, DatabaseChange::Sleep { offer, now_ms: self.now_ms })
    }
}
