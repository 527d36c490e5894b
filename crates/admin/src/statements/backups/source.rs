//! What the statements about backups share: the release that they need, archives by name, and their errors.

use super::point::FORMS;
use crate::fleet;
use crate::language::cursor::{DatabaseName, TokenCursor};
use crate::statement::StatementContext;
use quorate_archive::error::ArchiveError;
use quorate_archive::keys::Keyring;
use quorate_archive::planner::PlanRefusal;
use quorate_archive::store::address::StoreAddress;
use quorate_backup::{Backups, SourceError};
use quorate_model::backups::{ArchiveId, ArchiveLife, ArchiveRecord};
use quorate_model::unstored_end::UnstoredEnd;
use quorate_model::{Database, DatabaseId, PartitionMap, SqlError};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub async fn current(session: &StatementContext) -> Result<(Arc<PartitionMap>, Backups), SqlError> {
    let map = session.current_map().await?;
    Ok((map, backups(session)?))
}

pub fn backups(session: &StatementContext) -> Result<Backups, SqlError> {
    let starting = || SqlError::unavailable("this node is starting").hint("Try again, or ask another node.");
    session.context.backups().ok_or_else(starting)
}

pub fn written<'m>(map: &'m PartitionMap, database: &Database) -> Result<&'m ArchiveRecord, SqlError> {
    map.backups.written(database.id).ok_or_else(|| no_archive(&map.full_name(database)))
}

/// The voters of a database that was dropped a moment ago store the end of its log.
pub async fn wait_until_finished(session: &StatementContext, ids: &[ArchiveId]) {
    let left_ms = |map: &PartitionMap| {
        let records = ids.iter().filter_map(|id| map.backups.get(*id));
        records.map(|record| record.finish_wait_ms(session.context.now_ms())).max().unwrap_or(0)
    };
    let (limit, mut watch) =
        (Duration::from_millis(left_ms(&session.context.map())), session.context.map_watch());
    let _ = tokio::time::timeout(limit, watch.wait_for(|map: &Arc<PartitionMap>| left_ms(map) == 0))
        .await
        .is_ok();
}

/// A dropped database whose data may hold commits that its backups lack.
pub struct UnstoredLog {
    pub name: String,
    pub id: DatabaseId,
    pub end: UnstoredEnd,
}

/// Before the data of dropped databases is deleted while their backups stay.
pub async fn unstored_logs(session: &StatementContext, databases: &[DatabaseId]) -> Vec<UnstoredLog> {
    let map = session.context.map();
    let open = databases.iter().filter(|id| map.unstored_end(**id).is_some());
    let ids = Vec::from_iter(open.flat_map(|id| map.backups.of(*id)).map(|record| record.id));
    wait_until_finished(session, &ids).await;
    let map = session.context.map();
    let unstored = |id: &DatabaseId| {
        let (kept, end) = map.tenants.dropped.get(id).zip(map.unstored_end(*id))?;
        Some(UnstoredLog { name: map.full_name(&kept.record), id: *id, end })
    };
    databases.iter().filter_map(unstored).collect()
}

pub async fn warn_of_unstored(session: &StatementContext, logs: Vec<UnstoredLog>) {
    for UnstoredLog { name, .. } in logs {
        session.warn(format!("the backups of {name} may lack its last commits before the drop")).await;
    }
}

pub fn no_archive(name: &str) -> SqlError {
    SqlError::wrong_state(format!("{name} has no archive"))
        .hint("ALTER CLUSTER SET archive gives every database one. SHOW BACKUPS lists those that exist.")
}

/// The archives of dropped databases that had this name, the latest first.
pub fn of_dropped<'m>(map: &'m PartitionMap, name: &DatabaseName) -> Vec<&'m ArchiveRecord> {
    let is_meant = |record: &&ArchiveRecord| {
        (&record.server, &record.name) == (&name.server, &name.database)
            && !record.is_deleting()
            && is_dropped(map, record)
    };
    let mut all = Vec::from_iter(map.backups.all().filter(is_meant));
    all.sort_by_key(|record| std::cmp::Reverse(recency(record)));
    all
}

/// The archives of a database that exists, the one that it writes first.
pub fn of_database<'m>(map: &'m PartitionMap, database: &Database) -> Vec<&'m ArchiveRecord> {
    let mut all = Vec::from_iter(map.backups.of(database.id).filter(|record| !record.is_deleting()));
    all.sort_by_key(|record| std::cmp::Reverse(recency(record)));
    all
}

fn recency(record: &ArchiveRecord) -> (u64, u64) {
    match record.life {
        ArchiveLife::Ended { at_ms, .. } => (at_ms, record.id.number),
        _ => (u64::MAX, record.id.number),
    }
}

pub fn is_dropped(map: &PartitionMap, record: &ArchiveRecord) -> bool {
    map.databases
        .get(&record.id.database)
        .is_none_or(|database| database.phase == quorate_model::Phase::Dropping)
}

pub fn read_address(cursor: &mut TokenCursor<'_>) -> Result<String, SqlError> {
    let (at, text) = (cursor.at(), cursor.text("the archive's address, in quotes")?);
    text.parse::<StoreAddress>().map_err(|error| SqlError::invalid_value(error.to_string()).at(at))?;
    Ok(text.trim().to_owned())
}

/// `FROM ARCHIVE 'address' [FOLDER 'folder'] [RECOVERY KEY 'secret']`
pub struct ForeignArchive {
    pub address: String,
    pub folder: Option<String>,
    pub key: Option<Keyring>,
}

impl fmt::Debug for ForeignArchive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl ForeignArchive {
    /// Reads what follows `FROM`.
    pub fn read(cursor: &mut TokenCursor<'_>) -> Result<ForeignArchive, SqlError> {
        cursor.keyword("ARCHIVE")?;
        let mut archive = ForeignArchive { address: read_address(cursor)?, folder: None, key: None };
        while archive.read_option(cursor)? {}
        Ok(archive)
    }

    /// False if none comes next.
    pub fn read_option(&mut self, cursor: &mut TokenCursor<'_>) -> Result<bool, SqlError> {
        if cursor.accept("FOLDER") {
            self.folder = Some(cursor.text("a folder of SHOW RESTORE POINTS, in quotes")?);
        } else if cursor.accept("RECOVERY") {
            cursor.keyword("KEY")?;
            let (at, text) = (cursor.at(), cursor.text("the content of the key's file, in quotes")?);
            let hint = "Give the content of the key's file. In psql: \\set key `cat FILE`, and then RECOVERY KEY :'key'.";
            let refusal = |error: ArchiveError| SqlError::invalid_value(error.to_string()).at(at).hint(hint);
            self.key = Some(Keyring::parse(&text).map_err(refusal)?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

impl From<ArchiveError> for SqlError {
    fn from(error: ArchiveError) -> SqlError {
        let (code, hint) = match error {
            ArchiveError::NoKey(_) => (
                SqlError::INVALID_VALUE,
                "RECOVERY KEY must be the secret half of a key that archive_recovery_key named.",
            ),
            ArchiveError::Missing(_) | ArchiveError::Damaged { .. } => {
                (SqlError::IO, "Choose another point of SHOW RESTORE POINTS.")
            }
            _ => (SqlError::IO, "Check the address, the store and this node's credentials."),
        };
        SqlError::new(code, error.to_string()).hint(hint)
    }
}

impl From<SourceError> for SqlError {
    fn from(error: SourceError) -> SqlError {
        let hint = match &error {
            SourceError::Archive(_) => "",
            SourceError::Refused(PlanRefusal::UnknownName) => {
                &format!("SHOW RESTORE POINTS lists the names. {FORMS}")
            }
            SourceError::Refused(PlanRefusal::NoBase) => {
                "SHOW BACKUPS tells what it is doing, and lists earlier archives: RESTORE DROPPED DATABASE takes their ID."
            }
            SourceError::Refused(_) => "SHOW RESTORE POINTS lists what can be restored.",
        };
        match error {
            SourceError::Archive(error) => error.into(),
            SourceError::Refused(refusal) => SqlError::wrong_state(refusal.to_string()).hint(hint),
        }
    }
}
