//! `RESTORE CLUSTER` and `RESTORE SERVER`: every database of a store, with the settings.

use super::point::read_point;
use super::source::{self, read_foreign, read_foreign_option};
use super::{restore, restored_settings};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, text};
use crate::statement::{AdminStatement, SharedStatement, StatementContext};
use crate::statements::StatementSpec;
use crate::statements::alter::OwnerName;
use crate::statements::wait_operation::WaitOperation;
use futures::StreamExt;
use quorate_archive::error::ArchiveError;
use quorate_archive::planner::RestoreTarget;
use quorate_backup::restore_plan::{
    ForeignArchive, RestoreGoal, RestoreOrigin, RestorePoint, RestoreRequest, StoredArchive, StoredArchives,
    at_ms, current_at, shown,
};
use quorate_backup::windows;
use quorate_model::backups::{ArchiveLife, RESTORED_FROM};
use quorate_model::tenants::SERVER_DATABASE;
use quorate_model::{
    BackupCommand, Command, CommandResult, DatabaseName, OperationId, OperationKind, Server, SqlError,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub const CLUSTER: StatementSpec = StatementSpec {
    words: &["RESTORE", "CLUSTER"],
    permission: Permission::ADMIN,
    syntax: "RESTORE CLUSTER FROM ARCHIVE 'address' [CLUSTER 'id'] [RECOVERY KEY 'AGE-SECRET-KEY-1…'] [AS OF time]",
    help: "restores every database of a lost cluster, with its servers, tiers and settings, and waits for them. Databases \
        that exist and settings that are set stay as they are, so it can be repeated",
    example: "RESTORE CLUSTER FROM ARCHIVE '/mnt/backups'",
    parse: |cursor| read(cursor, None),
};

pub const SERVER: StatementSpec = StatementSpec {
    words: &["RESTORE", "SERVER"],
    permission: Permission::ADMIN,
    syntax: "RESTORE SERVER s FROM ARCHIVE 'address' [CLUSTER 'id'] [RECOVERY KEY 'AGE-SECRET-KEY-1…'] [AS OF time]",
    help: "like RESTORE CLUSTER, for one logical server and without the cluster's settings",
    example: "RESTORE SERVER shop FROM ARCHIVE '/mnt/backups' AS OF '1 hour ago'",
    parse: |cursor| {
        let server = cursor.name("the name of a server")?;
        read(cursor, Some(server))
    },
};

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database."),
    text("outcome", "restored, exists, or skipped."),
    text("detail", "Up to when it was restored, or why it was not."),
];

const RESTORES_AT_ONCE: usize = 4;

fn read(cursor: &mut TokenCursor<'_>, server: Option<String>) -> Result<SharedStatement, SqlError> {
    let mut point = cursor.accept("AS").then(|| read_point(cursor)).transpose()?;
    cursor.keyword("FROM")?;
    let mut archive = read_foreign(cursor)?;
    if point.is_none() && cursor.accept("AS") {
        point = Some(read_point(cursor)?);
        while read_foreign_option(&mut archive, cursor)? {}
    }
    if matches!(point, Some(RestorePoint::At(RestoreTarget::Lsn(_) | RestoreTarget::Name(_)))) {
        return Err(SqlError::invalid_value("a position or a name belongs to one database")
            .hint("Give a time, or use RESTORE DATABASE."));
    }
    Ok(Arc::new(RestoreAll {
        server,
        archive,
        point: point.unwrap_or(RestorePoint::At(RestoreTarget::Latest)),
    }))
}

#[derive(Debug)]
struct RestoreAll {
    server: Option<String>,
    archive: ForeignArchive,
    point: RestorePoint,
}

fn row(archive: &StoredArchive, outcome: &str, detail: Option<String>) -> ResultRow {
    vec![
        archive.source.server.as_str().into(),
        archive.source.name.as_str().into(),
        outcome.into(),
        detail.into(),
    ]
}

impl AdminStatement for RestoreAll {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, backups) = source::current(session).await?;
        let (target, server) = (self.point.target(session.context.now_ms()), self.server.as_deref());
        let StoredArchives { open: mut stored, unreadable } =
            source::stored(session, &backups, &self.archive, server).await?;
        if stored.is_empty() {
            let of = server.map(|server| format!(" of server \"{server}\"")).unwrap_or_default();
            return Err(SqlError::unknown_database(format!("the store holds no archive{of}")).hint(
                "Give the address as it was set. SHOW RESTORE POINTS FROM ARCHIVE lists what it holds.",
            ));
        }
        // An earlier run's results may have archives there by now.
        let written = map.backups.all().filter(|record| record.life == ArchiveLife::Written);
        let written = BTreeSet::from_iter(written.map(|record| &record.place.folder));
        stored.retain(|archive| !written.contains(&archive.source.place.folder));
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for archive in &stored {
            by_name.entry((&archive.source.server, &archive.source.name)).or_default().push(archive);
        }
        let (mut rows, mut due) = (Vec::new(), Vec::new());
        for all in by_name.values() {
            let current = current_at(all, &target);
            let ended = all
                .iter()
                .filter_map(|archive| archive.description.ended_ms)
                .max()
                .map(|ms| shown(at_ms(ms)));
            match current.is_empty() {
                true => rows.push(row(
                    all[0],
                    "skipped",
                    ended.map(|at| format!("dropped or no longer archived there since {at}")),
                )),
                false => due.push(current),
            }
        }
        if due.is_empty() {
            return Err(SqlError::unknown_database("every archive in the store has ended, or is written by this cluster")
                .hint("SHOW RESTORE POINTS FROM ARCHIVE lists what it holds. AS OF a time before their end restores ended archives."));
        }
        source::check_one_cluster(due.iter().flatten().copied())?;
        // The first of a server creates it, with the roles that it knows.
        due.iter_mut()
            .for_each(|all| all.sort_by_key(|archive| archive.description.ended_ms.map(std::cmp::Reverse)));
        // A login to the server's database `postgres` would create it empty, so that comes as early as it can.
        due.sort_by_key(|all| {
            let about = &all[0].description;
            (about.ended_ms.is_some(), std::cmp::Reverse(about.roles.version), about.name != SERVER_DATABASE)
        });
        self.restore_shared_settings(session, &due).await;

        // One that no key opens may be newer than its namesakes, unless the operator has chosen the cluster.
        let is_harmless =
            |error: &ArchiveError| matches!(error, ArchiveError::NoKey(_)) && self.archive.cluster.is_some();
        let mut failed = Vec::from_iter(
            unreadable.into_iter().filter(|(_, error)| !is_harmless(error)).map(|(folder, _)| folder),
        );
        let (is_choice_sure, total) = (failed.is_empty(), due.len() + failed.len());
        let turn = tokio::sync::Mutex::new(BTreeSet::new());
        let restores = due.iter().map(|all| async {
            (all[0], self.restore(session, (all, is_choice_sure), &target, &turn).await)
        });
        let (mut restores, mut done) = (
            futures::stream::iter(Vec::from_iter(restores)).buffer_unordered(RESTORES_AT_ONCE),
            failed.len(),
        );
        let mut has_any = false;
        while let Some((archive, outcome)) = restores.next().await {
            let name = format!("{}.{}", archive.source.server, archive.source.name);
            done += 1;
            match outcome {
                Ok((outcome, detail)) => {
                    session.notice(format!("{name}: {outcome} ({done} of {total})")).await;
                    has_any |= outcome != "skipped";
                    rows.push(row(archive, outcome, detail));
                }
                Err(error) => {
                    let warning = SqlError::warning(format!("{name} is not restored: {}", error.message));
                    session.send_notice(SqlError { hint: error.hint, ..warning }).await;
                    failed.push(name);
                }
            }
        }
        if let Some(first) = failed.first() {
            return Err(SqlError::system(format!(
                "{} of {total} databases are not restored, among them {first}",
                failed.len()
            ))
            .hint("The warnings say why; the others stay. CLUSTER 'id' after the address leaves out archives of other recovery keys."));
        }
        if !has_any {
            return Err(SqlError::wrong_state("no database can be restored to that time")
                .hint("SHOW RESTORE POINTS FROM ARCHIVE lists what can."));
        }
        let tag = if server.is_some() { "RESTORE SERVER" } else { "RESTORE CLUSTER" };
        Ok(StatementResult::Rows { tag, columns: COLUMNS, rows })
    }
}

/// If all its backups begin after the target, as those of a younger database do. It is told in a warning too.
async fn later_start(
    session: &StatementContext,
    all: &[&StoredArchive],
    target: &RestoreTarget,
) -> Option<String> {
    let (RestoreTarget::Time(time), mut starts) = (target, Vec::new()) else { return None };
    for archive in all {
        let branches = session.backups().ok()?.branches(&archive.source).await.ok()?;
        starts
            .extend(branches.iter().flat_map(|branch| windows(&branch.catalogue)).map(|window| window.from));
    }
    let why =
        format!("its backups begin at {}", shown(starts.into_iter().min().filter(|first| first > time)?));
    session.warn(format!("{}.{} is skipped: {why}", all[0].source.server, all[0].source.name)).await;
    Some(why)
}

impl RestoreAll {
    async fn restore_shared_settings(&self, session: &StatementContext, due: &[Vec<&StoredArchive>]) {
        let inherited = || due.iter().filter_map(|all| all[0].description.inherited.as_ref());
        if inherited().count() < due.len() {
            session
                .warn(
                    "archives of release 0.8 lack the settings of the cluster, its tiers and its servers"
                        .to_owned(),
                )
                .await;
        }
        if let Some(own) = inherited().find_map(|all| all.cluster.as_ref()).filter(|_| self.server.is_none())
        {
            let own = restored_settings::with_address(own, &self.archive.address);
            restored_settings::apply(session, &OwnerName::Cluster, &own, None).await;
        }
        // The first description is the newest, and wins.
        let tiers = BTreeMap::from_iter(inherited().rev().flat_map(|all| &all.tiers));
        restored_settings::create_tiers(session, tiers).await;
    }

    /// `turn` has the servers whose settings are restored. Each placement must see the one before it.
    async fn restore(
        &self,
        session: &StatementContext,
        (all, is_choice_sure): (&[&StoredArchive], bool),
        target: &RestoreTarget,
        turn: &tokio::sync::Mutex<BTreeSet<String>>,
    ) -> Result<(&'static str, Option<String>), SqlError> {
        let (StoredArchive { source, description }, mut servers) = (all[0], turn.lock().await);
        let map = session.current_map().await?;
        let found = map.database_named(&source.server, &source.name);
        let is_restore = |id: &OperationId| {
            map.operations.get(id).is_some_and(|known| known.kind == OperationKind::RestoreDatabase)
        };
        let begun = match found {
            Some(database) => database.operation.filter(is_restore).map(|id| {
                (id, map.database_fact(database.id, RESTORED_FROM).map(|origin| format!("from {origin}")))
            }),
            None => match self.begin(session, (all, is_choice_sure), target).await {
                Ok(begun) => Some(begun),
                Err(error) => {
                    return later_start(session, all, target)
                        .await
                        .map(|why| ("skipped", Some(why)))
                        .ok_or(error);
                }
            },
        };
        if let Some(inherited) =
            description.inherited.as_ref().filter(|_| servers.insert(source.server.clone()))
        {
            let map = session.fresh_map().await;
            let is_its_heir =
                |server: &Server| description.former_server().is_continued_by(&map.backups, server.id);
            if map.server_named(&source.server).is_some_and(is_its_heir) {
                let own = restored_settings::with_address(&inherited.server, &self.archive.address);
                restored_settings::apply(session, &OwnerName::Server(source.server.clone()), &own, None)
                    .await;
            }
        }
        drop(servers);
        if let Some((id, as_of)) = begun {
            return WaitOperation { id }.run(&session.muted()).await.map(|_| ("restored", as_of));
        }
        let origin =
            found.and_then(|database| map.database_fact(database.id, RESTORED_FROM)).unwrap_or_default();
        if all.iter().any(|archive| origin.contains(&archive.source.place.folder)) {
            return Ok(("exists", Some(format!("restored from {origin}"))));
        }
        let why =
            "it does not have the archive's data; RESTORE DATABASE … FROM ARCHIVE … IN PLACE replaces it";
        session.warn(format!("{}.{} exists, but {why}", source.server, source.name)).await;
        Ok(("exists", Some(why.to_owned())))
    }

    async fn begin(
        &self,
        session: &StatementContext,
        (all, is_choice_sure): (&[&StoredArchive], bool),
        target: &RestoreTarget,
    ) -> Result<(OperationId, Option<String>), SqlError> {
        let StoredArchive { source, description } = all[0];
        let (folder, cluster) = (
            (all.len() == 1 && is_choice_sure).then(|| source.place.folder.clone()),
            Some(description.cluster.clone()),
        );
        let request = RestoreRequest {
            name: DatabaseName { server: source.server.clone(), database: source.name.clone() },
            origin: RestoreOrigin::Foreign(ForeignArchive { folder, cluster, ..self.archive.clone() }),
            goal: RestoreGoal::Unnamed,
            point: RestorePoint::At(target.clone()),
            key: None,
            accepts_loss: false,
            with_settings: true,
        };
        let (command, found) = restore::prepare(session, &request).await?;
        match session.propose(Command::Backup(BackupCommand::Restore(Box::new(command)))).await? {
            CommandResult::Operation { id, .. } => {
                session
                    .notice(format!("{}: begun; WAIT OPERATION {id} shows its progress", request.name))
                    .await;
                Ok((id, found.restore.as_of.map(|time| format!("as of {}", shown(time)))))
            }
            other => Err(SqlError::internal(format!("the map answered a restore with {other:?}"))),
        }
    }
}
