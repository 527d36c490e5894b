//! `ADOPT ARCHIVE`.

use super::source::{self, read_foreign};
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::statements::StatementSpec;
use quorate_backup::restore_plan::{ForeignArchive, StoredArchive, StoredArchives};
use quorate_model::{Feature, SqlError};
use std::collections::BTreeSet;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["ADOPT"],
    permission: Permission { feature: Some(Feature::Repair), ..Permission::ADMIN },
    syntax: "ADOPT ARCHIVE 'address' [FOLDER 'f'] [CLUSTER 'id'] [RECOVERY KEY 'AGE-SECRET-KEY-1…'] [FORCE]",
    help: "takes a lost cluster's archives over, as those of databases that are dropped now: they are listed, restore earlier \
        times, expire, and can be purged; FORCE: also if one was written in the last minutes",
    example: "ADOPT ARCHIVE '/mnt/backups'",
    parse: |cursor| Ok(Arc::new(Adopt { archive: read_foreign(cursor)?, is_forced: cursor.accept("FORCE") })),
};

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database."),
    text("folder", "The archive, as in `SHOW BACKUPS`."),
];

#[derive(Debug)]
struct Adopt {
    archive: ForeignArchive,
    is_forced: bool,
}

impl AdminStatement for Adopt {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, backups) = source::current(session).await?;
        let StoredArchives { open: mut stored, mut unreadable } =
            source::stored(session, &backups, &self.archive, None).await?;
        let known = BTreeSet::from_iter(map.backups.all().map(|record| &record.place.folder));
        stored.retain(|archive| !known.contains(&archive.source.place.folder));
        if let Some((_, error)) = unreadable.pop().filter(|_| stored.is_empty()) {
            return Err(error.into());
        }
        source::check_one_cluster(stored.iter())?;
        session.notice(format!("archives that this cluster does not have yet: {}", stored.len())).await;
        backups.adopt(&stored, self.is_forced).await?;
        let row = |StoredArchive { source, .. }| {
            vec![source.server.into(), source.name.into(), source.place.folder.into()]
        };
        Ok(StatementResult::Rows {
            tag: "ADOPT",
            columns: COLUMNS,
            rows: stored.into_iter().map(row).collect(),
        })
    }
}
