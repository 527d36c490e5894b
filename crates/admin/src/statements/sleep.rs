//! `SLEEP DATABASE` and `WAKE DATABASE`.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use crate::wake;
use quorate_model::sleep::{SLEEP_DUE, WakeCause};
use quorate_model::{Command, Database, DatabaseId, DatabaseName, SqlError, lookup};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const PATIENCE: Duration = Duration::from_secs(15);
/// How often a sleep that takes long asks whether it waits in the work queue.
const QUEUE_CHECK: Duration = Duration::from_secs(5);
/// Beyond this time, the wait in the queue counts against [`PATIENCE`].
const QUEUE_LIMIT: Duration = Duration::from_secs(600);

pub const SLEEP: StatementSpec = StatementSpec {
    words: &["SLEEP", "DATABASE"],
    permission: Permission::OPERATOR,
    syntax: "SLEEP DATABASE s.d",
    help: "stops an idle database's processes now, or tells what keeps it awake. Its clients stay connected",
    example: "SLEEP DATABASE shop.app",
    parse: |cursor| Ok(Arc::new(SleepDatabase(cursor.database()?))),
};

pub const WAKE: StatementSpec = StatementSpec {
    words: &["WAKE", "DATABASE"],
    permission: Permission::OPERATOR,
    syntax: "WAKE DATABASE s.d",
    help: "opens a database that sleeps, as its next client would",
    example: "WAKE DATABASE shop.app",
    parse: |cursor| Ok(Arc::new(WakeDatabase(cursor.database()?))),
};

async fn set_due(session: &StatementContext, database: &Database, due: String) -> Result<(), SqlError> {
    let facts = [(SLEEP_DUE.0.to_owned(), due)].into();
    session.propose(Command::SetDatabaseFacts { database: database.id, facts }).await.map(drop)
}

async fn sleeps_in_time(session: &StatementContext, id: DatabaseId) -> bool {
    let mut maps = session.context.map_watch();
    let began = Instant::now();
    let mut deadline = began + PATIENCE;
    loop {
        let pause = QUEUE_CHECK.min(deadline.saturating_duration_since(Instant::now()));
        // The database may have been woken again before this node has seen it asleep.
        let has_slept = maps.wait_for(|map| map.database_value(id, &SLEEP_DUE).is_none());
        let outcome = timeout(pause, has_slept).await.map(|found| found.is_ok());
        if outcome.is_ok() || Instant::now() >= deadline {
            return outcome.unwrap_or(false);
        }
        let reports = session.context.reports().await;
        let is_queued = reports.iter().any(|report| {
            report.database == id && report.details.is_queued && report.details.kept_awake_by.is_some()
        });
        if is_queued && began.elapsed() < QUEUE_LIMIT {
            deadline = Instant::now() + QUEUE_CHECK + PATIENCE;
        }
    }
}

#[derive(Debug)]
struct SleepDatabase(DatabaseName);

impl AdminStatement for SleepDatabase {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.context.map();
        let before = lookup::database(&map, &self.0)?;
        if before.is_asleep() {
            return Ok(StatementResult::Done("SLEEP DATABASE"));
        }
        set_due(session, before, "1".to_owned()).await?;
        session.catch_up().await;
        if sleeps_in_time(session, before.id).await {
            return Ok(StatementResult::Done("SLEEP DATABASE"));
        }
        let mut reports =
            session.context.reports().await.into_iter().filter(|report| report.database == before.id);
        let why = reports.find_map(|report| {
            let repair = report
                .details
                .sleep_offer
                .map(|_| "a replica that is being repaired; see SHOW STATUS".to_owned());
            report.details.kept_awake_by.or(repair)
        });
        set_due(session, before, String::new()).await?;
        Err(SqlError::in_use(format!(
            "{} is kept awake by {}",
            self.0,
            why.as_deref().unwrap_or("its clients' requests")
        ))
        .hint("SHOW SESSIONS lists its clients. With sleep_after, it sleeps when it can."))
    }
}

#[derive(Debug)]
struct WakeDatabase(DatabaseName);

impl AdminStatement for WakeDatabase {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.current_map().await?;
        wake::until_awake(session, &self.0, WakeCause::Use, PATIENCE).await?;
        Ok(StatementResult::Done("WAKE DATABASE"))
    }
}
