//! The statements by which `quorate import` and `quorate upgrade-database` create a database and cut over to it.

use super::offers::read_major;
use super::set_aside::wait_until_back;
use super::{StatementSpec, sessions};
use crate::language::cursor::TokenCursor;
use crate::permission::Permission;
use crate::result::{Column, ResultRow, StatementResult, int, text};
use crate::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use quorate_fleet::{Placement, SpecialNeeds};
use quorate_model::imports::{CutoverStep, IMPORT_LIKE, IMPORT_SOURCE, IMPORT_STATE};
use quorate_model::needs::{self, NEEDS};
use quorate_model::objective::FACT_PREFIX;
use quorate_model::tenants::{BY_TENANT, CREATION_OPTIONS, IS_NEW, OPTION_PREFIX};
use quorate_model::{
    Command, Database, DatabaseName, Event, EventKind, Facts, PartitionMap, SqlError, TenantCommand, lookup,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const MAX_FREEZE_S: u64 = 3_600;
/// For the primary's node to see a freeze, and for the logins under way there to end.
const FREEZE_WAIT: Duration = Duration::from_secs(5);

pub const CREATE: StatementSpec = StatementSpec {
    words: &["CREATE", "IMPORT"],
    permission: Permission::ADMIN,
    syntax: "CREATE IMPORT s.d FROM 'source' [LIKE name] [MAJOR 18] [WITH (lc_ctype = 'C', …)]",
    help: "creates a database that only `GRANT LOGIN` admits to, with the settings of another if that is named. \
           `quorate import` and `quorate upgrade-database` use this and the statements about cutovers",
    example: "CREATE IMPORT shop.app FROM 'app'",
    parse: |cursor| {
        let name = cursor.database()?;
        cursor.keyword("FROM")?;
        let source = Some(cursor.public_text("the database's name at its source, in quotes")?)
            .filter(|name| !name.is_empty());
        let source = source.ok_or_else(|| SqlError::invalid_value("the source's name must not be empty"))?;
        let like = cursor.accept("LIKE").then(|| cursor.database_beside(&name)).transpose()?;
        let major = cursor.accept("MAJOR").then(|| read_major(cursor)).transpose()?;
        let options = cursor.accept("WITH").then(|| read_options(cursor)).transpose()?.unwrap_or_default();
        Ok(Arc::new(CreateImport { name, source, like, major, options }))
    },
};

pub const SHOW: StatementSpec = show!(
    "IMPORTS",
    VIEWER,
    COLUMNS,
    show_imports,
    "lists the databases that an online import or a major upgrade is filling"
);

pub const PREPARE: StatementSpec = StatementSpec {
    words: &["PREPARE", "CUTOVER"],
    permission: Permission::ADMIN,
    syntax: "PREPARE CUTOVER s.d [FREEZE seconds]",
    help: "begins an attempt to open an imported database. With FREEZE it is to replace the one that it is like, whose \
           sessions get no new backends for at most that time",
    example: "PREPARE CUTOVER shop.app",
    parse: |cursor| {
        let name = cursor.database()?;
        let freeze_s = cursor
            .accept("FREEZE")
            .then(|| read_number(cursor, "a number of seconds", MAX_FREEZE_S))
            .transpose()?;
        Ok(Arc::new(PrepareCutover { name, freeze_s }))
    },
};

pub const FINISH: StatementSpec = StatementSpec {
    words: &["FINISH", "CUTOVER"],
    permission: Permission::ADMIN,
    syntax: "FINISH CUTOVER s.d ATTEMPT number",
    help: "opens an imported database, unless that attempt has been cancelled",
    example: "FINISH CUTOVER shop.app ATTEMPT 1798675200000",
    parse: |cursor| {
        let name = cursor.database()?;
        cursor.keyword("ATTEMPT")?;
        Ok(Arc::new(EndCutover {
            name,
            attempt: Some(read_number(cursor, "the attempt's number", u64::MAX)?),
        }))
    },
};

pub const CANCEL: StatementSpec = StatementSpec {
    words: &["CANCEL", "CUTOVER"],
    permission: Permission::ADMIN,
    syntax: "CANCEL CUTOVER s.d",
    help: "ends the attempt and its freeze. It fails if the database is open already, so after it the source may be opened",
    example: "CANCEL CUTOVER shop.app",
    parse: |cursor| Ok(Arc::new(EndCutover { name: cursor.database()?, attempt: None })),
};

const COLUMNS: &[Column] = &[
    text("server", "The logical server."),
    text("database", "The database that is being filled."),
    text("source", "Its name at the source."),
    text("upgrades", "The database of this server that it is a copy of, or NULL."),
    int("postgres", "Its PostgreSQL major."),
    text(
        "state",
        "copying, also if its command has ended; following; or stalled, while its source keeps WAL for it.",
    ),
];
const ATTEMPT_COLUMNS: &[Column] = &[int("attempt", "The number to pass to `FINISH CUTOVER`.")];

fn read_number(cursor: &mut TokenCursor<'_>, what: &str, most: u64) -> Result<u64, SqlError> {
    let (at, number) = (cursor.at(), cursor.text_or_number(what)?.parse().ok());
    number
        .filter(|number| (1..=most).contains(number))
        .ok_or_else(|| SqlError::invalid_value(format!("expected {what}, from 1 to {most}")).at(at))
}

fn read_options(cursor: &mut TokenCursor<'_>) -> Result<BTreeMap<String, String>, SqlError> {
    let mut options = BTreeMap::new();
    cursor.symbol('(')?;
    loop {
        let option = CREATION_OPTIONS.into_iter().find(|option| cursor.accept(&option.to_uppercase()));
        let option = option.ok_or_else(|| cursor.unexpected(&CREATION_OPTIONS))?;
        cursor.symbol('=')?;
        options.insert(option.to_owned(), cursor.public_text("its value, in quotes")?);
        if !cursor.is_symbol(',') {
            return cursor.symbol(')').map(|()| options);
        }
        cursor.skip();
    }
}

fn original<'m>(map: &'m PartitionMap, database: &Database) -> Option<&'m Database> {
    map.databases.get(&map.database_value(database.id, &IMPORT_LIKE)?)
}

async fn show_imports(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    // A source is opened again by this answer, so it must not be stale.
    let map = session.current_map().await?;
    let row = |database: &Database| {
        Some(vec![
            map.servers.get(&database.server)?.name.as_str().into(),
            database.name.as_str().into(),
            map.database_fact(database.id, IMPORT_SOURCE)?.into(),
            original(&map, database).map(|original| original.name.as_str()).into(),
            map.database_major(database.id).into(),
            map.database_fact(database.id, IMPORT_STATE).unwrap_or("copying").into(),
        ])
    };
    Ok(map.databases.values().filter_map(row).collect())
}

#[derive(Debug)]
struct CreateImport {
    name: DatabaseName,
    source: String,
    like: Option<String>,
    major: Option<u32>,
    options: BTreeMap<String, String>,
}

impl AdminStatement for CreateImport {
    fn columns(&self) -> &'static [Column] {
        OPERATION_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, DatabaseName { server, database: name }) =
            (session.current_map().await?, self.name.clone());
        lookup::server(&map, &server)?;
        let like = self
            .like
            .clone()
            .map(|database| lookup::database(&map, &DatabaseName { server: server.clone(), database }));
        let like = like.transpose()?.map(|original| original.id);
        let locales = ["lc_collate", "lc_ctype"]
            .into_iter()
            .filter_map(|option| needs::of_locale(self.options.get(option)?));
        let icu = self.options.contains_key("icu_locale").then(|| needs::ICU.to_owned());
        let inherited = like.into_iter().flat_map(|original| map.needs_of(original)).map(str::to_owned);
        let needs =
            Vec::from_iter(std::collections::BTreeSet::from_iter(locales.chain(icu).chain(inherited)));
        let sizes =
            session.context.reports().await.into_iter().filter(|report| Some(report.database) == like);
        let restored_bytes = sizes.map(|report| report.size_bytes).max().unwrap_or(0);

        let settings = like.map(|original| map.setting_facts(original)).unwrap_or_default();
        let objective = settings
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix(FACT_PREFIX)?.to_owned(), value.clone())));
        let special =
            SpecialNeeds { needs: needs.clone(), major: self.major, restored_bytes, template: None };
        let Placement { nodes: placement, mut facts, warnings } =
            session.layout(&map).await.place_database(&self.name, &Facts::from_iter(objective), &special)?;
        session.warn_of(warnings).await;
        facts.extend(settings);
        facts.extend(
            self.options.iter().map(|(option, value)| (format!("{OPTION_PREFIX}{option}"), value.clone())),
        );
        facts.extend([(NEEDS.to_owned(), needs.join(",")), (IMPORT_SOURCE.to_owned(), self.source.clone())]);
        facts.extend(
            [IS_NEW.entry(true), BY_TENANT.entry(true)]
                .into_iter()
                .chain(like.map(|id| IMPORT_LIKE.entry(id))),
        );
        let now_ms = session.context.now_ms();
        // The copy for an upgrade does not count against max_databases.
        let command = match like {
            Some(_) => Command::CreateDatabaseWithFacts { server, name, placement, now_ms, facts },
            None => Command::Tenant(TenantCommand::Create { server, name, placement, now_ms, facts }),
        };
        session.operation_started("CREATE IMPORT", session.propose(command).await?).await
    }
}

fn command(database: &Database, step: CutoverStep) -> Command {
    Command::Tenant(TenantCommand::Cutover { database: database.id, step })
}

#[derive(Debug)]
struct PrepareCutover {
    name: DatabaseName,
    freeze_s: Option<u64>,
}

impl AdminStatement for PrepareCutover {
    fn columns(&self) -> &'static [Column] {
        ATTEMPT_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.current_map().await?;
        let database = lookup::database(&map, &self.name)?;
        let until_ms = session.context.now_ms() + self.freeze_s.unwrap_or(0) * 1_000;
        session
            .propose(command(database, CutoverStep::Prepare { until_ms, replaces: self.freeze_s.is_some() }))
            .await?;
        if self.freeze_s.is_some() {
            let (map, control) = (session.current_map().await?, sessions::control(session)?);
            let frozen = async {
                let original = original(&map, database)?;
                control.until_frozen(original.primary_node()?, original.id).await;
                Some(())
            };
            if !matches!(tokio::time::timeout(FREEZE_WAIT, frozen).await, Ok(Some(()))) {
                session.propose(command(database, CutoverStep::Cancel)).await?;
                return Err(
                    SqlError::unavailable("the primary has not confirmed the freeze").hint("Try again.")
                );
            }
        }
        Ok(StatementResult::Rows {
            tag: "PREPARE CUTOVER",
            columns: ATTEMPT_COLUMNS,
            rows: vec![vec![until_ms.into()]],
        })
    }
}

#[derive(Debug)]
struct EndCutover {
    name: DatabaseName,
    /// `None` cancels.
    attempt: Option<u64>,
}

impl AdminStatement for EndCutover {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.current_map().await?;
        let database = lookup::database(&map, &self.name)?;
        let Some(attempt) = self.attempt else {
            return session
                .propose(command(database, CutoverStep::Cancel))
                .await
                .map(|_| StatementResult::Done("CANCEL CUTOVER"));
        };
        let replaced = original(&map, database).filter(|original| map.is_frozen(original.id));
        let (by, now_ms) = (format!("operator {}, by an upgrade", session.user), session.context.now_ms());
        let major = map.database_major(database.id).unwrap_or_default();
        let event = Event {
            id: 0,
            at_ms: now_ms,
            database: database.id,
            target: map.full_name(replaced.unwrap_or(database)),
            kind: EventKind::Imported,
            epoch: database.epoch,
            reason: match replaced {
                Some(original) => {
                    format!("upgraded to PostgreSQL {major}; the original is kept as {}", original.id)
                }
                None => format!("opened after its import, on PostgreSQL {major}"),
            },
            reported_by: None,
            from: None,
            to: None,
            steps: Vec::new(),
        };
        let name = event.target.clone();
        let finish = Box::new(command(database, CutoverStep::Finish { attempt, by, now_ms }));
        session.propose(Command::WithEvent { command: finish, event }).await?;
        wait_until_back(session, database.id, &name).await;
        Ok(StatementResult::Done("FINISH CUTOVER"))
    }
}
