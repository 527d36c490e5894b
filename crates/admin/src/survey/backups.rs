//! The problems of archives, which the map alone tells.

use crate::problems::{Problem, ProblemKind, ProblemSubject};
use quorate_model::backups::ArchiveRecord;
use quorate_model::unstored_end::UnstoredEnd;
use quorate_model::{Database, PartitionMap};

pub fn of_missing_backups(map: &PartitionMap) -> Option<ProblemKind> {
    let mut without = map.databases.values().filter(|database| {
        map.archive_policy(database).address.is_none()
            // No setting gives it backups, and its own note says that it has none.
            && !database.current.is_single()
            && map.database_value(database.id, &quorate_model::regions::servers::IS_DRILL).is_none()
            && map.database_value(database.id, &quorate_model::tenants::EXPIRES_AT).is_none()
    });
    let first = map.full_name(without.next()?);
    let databases = match without.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    };
    Some(ProblemKind::NoBackups { databases })
}

/// What the map knows to be wrong with the archive that a database writes, with the state for `SHOW BACKUPS`.
pub fn of_archive(database: &Database, record: &ArchiveRecord) -> Option<(&'static str, ProblemKind)> {
    let contents = record.contents_of(database);
    let open_gap =
        contents.filter(|contents| contents.base.is_none()).and_then(|contents| contents.gaps.last());
    let base_error = record.base_errand.error.clone();
    if record.is_failing {
        Some(("failing", ProblemKind::ArchiveFailing))
    } else if let Some(gap) = open_gap {
        let from = gap.from.to_string();
        let to = gap.to.to_string();
        let kind = match base_error {
            Some(error) => ProblemKind::ArchiveGapStays { from, to, error },
            None => ProblemKind::ArchiveGap { from, to },
        };
        Some(("gap", kind))
    } else if let Some(error) = base_error {
        Some(("failing", ProblemKind::BaseBackupFailed { error }))
    } else {
        let error = record.proof.as_ref()?.failure.clone()?;
        Some(("damaged", ProblemKind::BackupDamaged { error }))
    }
}

/// The dropped databases whose backups lack commits, once their voters have had the time to store those.
pub fn of_dropped_archives(map: &PartitionMap, now_ms: u64) -> Vec<Problem> {
    let is_short = |database: &&Database| {
        map.unstored_end(database.id) == Some(UnstoredEnd::Whole)
            && map.backups.of(database.id).all(|archive| archive.finish_wait_ms(now_ms) == 0)
    };
    let problem = |database: &Database| {
        let kind = ProblemKind::DroppedUnarchived { id: database.id.to_string() };
        Problem::new(ProblemSubject::database(map, database), kind)
    };
    map.tenants.dropped.values().map(|kept| &kept.record).filter(is_short).map(problem).collect()
}
