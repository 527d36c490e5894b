//! Finds archives in the map by their database. Pure.

use quorate_model::backups::settings::NONE;
use quorate_model::backups::{ArchiveLife, ArchiveRecord};
use quorate_model::configuration::SINGLE_COPY;
use quorate_model::settings::ARCHIVE;
use quorate_model::{Database, DatabaseName, PartitionMap, SettingOwner, SqlError};

pub fn no_archive(name: &str) -> SqlError {
    SqlError::wrong_state(format!("{name} has no archive"))
        .hint("ALTER CLUSTER SET archive gives every database one. SHOW BACKUPS lists those that exist.")
}

/// Like [`no_archive`], with the hint that fits this database's settings.
pub fn explain_no_archive(map: &PartitionMap, database: &Database) -> SqlError {
    let name = map.full_name(database);
    let error = no_archive(&name);
    if database.current.is_single() {
        return error.hint(format!("It has {SINGLE_COPY}. quorate export saves its data."));
    }
    let setting = map.setting(SettingOwner::Database(database), &ARCHIVE);
    let cause = match setting.source.filter(|_| setting.text == NONE) {
        Some(SettingOwner::Database(_)) => format!(
            "Its own setting archive is 'none', as for every database that is created with EXPIRES. \
            ALTER DATABASE {name} RESET archive lets it inherit its server's."
        ),
        Some(SettingOwner::Server(server)) => format!(
            "Its server's setting archive is 'none'. ALTER SERVER {} RESET archive lets it inherit the cluster's.",
            server.name
        ),
        _ => return error,
    };
    error.hint(format!("{cause} Only times after that can be restored."))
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
    !map.database_exists(record.id.database)
}
