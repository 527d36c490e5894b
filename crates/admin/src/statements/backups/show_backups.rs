//! `SHOW BACKUPS`: each database's archive, from the map and the primaries' nodes. It asks no store.

use crate::permission::Permission;
use crate::problems::{Problem, ProblemSubject};
use crate::result::{Column, ResultRow, StatementResult, float, int, text};
use crate::statement::{AdminStatement, StatementContext};
use crate::statements::StatementSpec;
use crate::survey;
use crate::timestamp::iso8601;
use quorate_backup::ArchiveStatus;
use quorate_backup::restore_plan::is_dropped;
use quorate_model::backups::{ArchiveLife, ArchiveRecord, LogGap};
use quorate_model::{Database, DatabaseName, Feature, PartitionMap, SqlError, lookup};
use std::collections::BTreeSet;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SHOW", "BACKUPS"],
    permission: Permission::VIEWER,
    syntax: "SHOW BACKUPS [s.d]",
    help: "lists each database's archive, and those of dropped databases: what can be restored, and when a restore was last tested",
    example: "SHOW BACKUPS",
    parse: |cursor| Ok(Arc::new(ShowBackups(cursor.peek().map(|_| cursor.database()).transpose()?))),
};

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database."),
    text(
        "state",
        "none, starting, ok, gap, failing, damaged or unknown; of an archive that has ended, dropped, ended or purged.",
    ),
    text("restorable_from", "The earliest time that can be restored."),
    text(
        "restorable_until",
        "The archive has every commit that was acknowledged by this time. NULL for a sleeping database, whose archive is complete if its state is ok.",
    ),
    text("gaps", "The times in between that cannot be restored, or NULL."),
    text("last_base", "When the last usable base backup ended."),
    int(
        "stored_bytes",
        "The archive's size, as of the last base backup or hourly listing, to within a tenth.",
    ),
    text(
        "proved",
        "When a restore test last restored and checked it, or `never restored`, or `failed` with the time.",
    ),
    float("restore_s", "How long that restore took."),
    text("detail", "What is wrong, what is being done, or when the archive is deleted."),
    text("archiver", "The node that sends the WAL."),
    text("encryption", "age or none."),
    text("archive", "The address of the archive's storage."),
    text("folder", "Its folder in that storage, below `databases` and `keys`."),
    text("id", "The database's id, for `RESTORE DROPPED DATABASE`."),
];

#[derive(Debug)]
struct ShowBackups(Option<DatabaseName>);

impl AdminStatement for ShowBackups {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let is_meant = |server: &str, name: &str| {
            self.0.as_ref().is_none_or(|meant| (&*meant.server, &*meant.database) == (server, name))
        };
        let server_of =
            |database: &Database| map.servers.get(&database.server).map_or("", |server| &server.name);
        let live = map.databases.values().filter(|d| !d.is_dropping() && is_meant(server_of(d), &d.name));
        let archived = live.clone().filter(|database| map.archive_policy(database).address.is_some());
        let nodes = BTreeSet::from_iter(archived.filter_map(Database::lead_node));
        let statuses = match session.context.backups() {
            Some(backups) => backups.statuses(nodes).await,
            None => Default::default(),
        };
        let mut rows = Vec::new();
        for database in live {
            let (names, written) = ((server_of(database), &*database.name), map.backups.written(database.id));
            if !database.is_following() || map.supports(Feature::FollowerUpkeep) {
                rows.push(live_row(&map, database, names, written, statuses.get(&database.id)));
            }
            let ended = map.backups.of(database.id).filter(|record| record.life != ArchiveLife::Written);
            rows.extend(ended.map(|record| ended_row(&map, names, record)));
        }
        let dropped = map
            .backups
            .all()
            .filter(|record| is_dropped(&map, record) && is_meant(&record.server, &record.name));
        rows.extend(dropped.map(|record| ended_row(&map, (&record.server, &record.name), record)));
        if let Some(name) = self.0.as_ref().filter(|_| rows.is_empty()) {
            lookup::database(&map, name)?;
        }
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}

struct ArchiveCondition {
    state: &'static str,
    until_ms: Option<u64>,
    detail: Option<String>,
    archiver: Option<String>,
}

fn live_row(
    map: &PartitionMap,
    database: &Database,
    names: (&str, &str),
    record: Option<&ArchiveRecord>,
    status: Option<&ArchiveStatus>,
) -> ResultRow {
    let trouble = status.and_then(|status| status.trouble.clone());
    let problem = record.and_then(|record| survey::of_archive(database, record));
    let has_base = record.and_then(|record| record.contents_of(database)?.base).is_some();
    let (state, detail) = match (trouble, problem) {
        _ if record.is_none() && map.archive_policy(database).address.is_none() => {
            ("none", Some("it has no backups".to_owned()))
        }
        (Some(trouble), _) => ("failing", Some(trouble)),
        (None, Some((state, kind))) => {
            (state, Some(Problem::new(ProblemSubject::database(map, database), kind).message()))
        }
        _ if !has_base => ("starting", Some("it cannot be restored before its first base backup".to_owned())),
        _ if status.is_none() && !database.is_asleep() => {
            ("unknown", Some("its primary's node does not answer".to_owned()))
        }
        _ => (
            "ok",
            record.and_then(|record| {
                Some(format!("the restore test could not run {}", record.proof_errand.error.as_ref()?))
            }),
        ),
    };
    let detail = match (detail, status.and_then(|status| status.doing.clone())) {
        (Some(detail), Some(doing)) => Some(format!("{detail} ({doing})")),
        (detail, doing) => detail.or(doing),
    };
    let condition = ArchiveCondition {
        state,
        until_ms: status.and_then(|status| status.until_ms).filter(|_| has_base),
        detail,
        archiver: status.and_then(|status| database.node_of(status.archiver?)).map(|node| map.name_of(node)),
    };
    row(names, database.id.to_string(), record, condition)
}

fn ended_row(map: &PartitionMap, names: (&str, &str), record: &ArchiveRecord) -> ResultRow {
    let (state, until_ms, detail) = match &record.life {
        ArchiveLife::Ended { at_ms, until_ms, .. } => {
            let has_base = record.contents.as_ref().is_some_and(|contents| contents.base.is_some());
            let is_complete = has_base && map.complete_until_ms(record).is_some();
            let state = if is_dropped(map, record) { "dropped" } else { "ended" };
            let detail =
                format!("it ended at {}, and is deleted after {}", iso8601(*at_ms), iso8601(*until_ms));
            (state, is_complete.then_some(*at_ms), detail)
        }
        _ => ("purged", None, "its key is destroyed, and its objects are being deleted".to_owned()),
    };
    row(
        names,
        record.id.database.to_string(),
        Some(record),
        ArchiveCondition { state, until_ms, detail: Some(detail), archiver: None },
    )
}

fn row(
    (server, name): (&str, &str),
    id: String,
    record: Option<&ArchiveRecord>,
    condition: ArchiveCondition,
) -> ResultRow {
    let kept = record.filter(|record| !record.is_deleting());
    let (contents, proof) =
        (kept.and_then(|record| record.contents.as_ref()), kept.and_then(|record| record.proof.as_ref()));
    let gap = |gap: &LogGap| {
        format!(
            "{} to {}",
            iso8601(gap.from_ms),
            gap.until_ms.map_or("the next base backup".to_owned(), iso8601)
        )
    };
    let gaps = Vec::from_iter(contents.into_iter().flat_map(|contents| &contents.gaps).map(gap));
    let proved = kept.map(|_| match proof {
        Some(proof) => {
            format!("{}{}", if proof.failure.is_some() { "failed " } else { "" }, iso8601(proof.at_ms))
        }
        None => "never restored".to_owned(),
    });
    vec![
        server.into(),
        name.into(),
        condition.state.into(),
        contents.and_then(|contents| contents.from_ms).map(iso8601).into(),
        condition.until_ms.map(iso8601).into(),
        (!gaps.is_empty()).then(|| gaps.join(", ")).into(),
        contents.and_then(|contents| contents.base).map(|base| iso8601(base.finished_ms)).into(),
        contents.map(|contents| contents.stored_bytes).into(),
        proved.into(),
        proof.filter(|proof| proof.failure.is_none()).map(|proof| proof.restore_ms as f64 / 1_000.0).into(),
        condition.detail.into(),
        condition.archiver.into(),
        kept.map(|record| if record.place.keys.is_some() { "age" } else { "none" }).into(),
        record.map(|record| record.place.address.as_str()).into(),
        record.map(|record| record.place.folder.as_str()).into(),
        id.into(),
    ]
}
