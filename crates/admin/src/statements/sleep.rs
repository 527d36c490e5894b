//! `SLEEP DATABASE` and `WAKE DATABASE`.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::sleep::{SLEEP_DUE, WakeCause};
use quorate_model::{Command, Database, DatabaseName, SqlError, lookup};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const PATIENCE: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);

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

#[derive(Debug)]
struct SleepDatabase(DatabaseName);

impl AdminStatement for SleepDatabase {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, mut maps) = (session.current_map().await?, session.context.map_watch());
        let before = lookup::database(&map, &self.0)?;
        if before.is_following() {
            return Err(SqlError::wrong_state(format!(
                "another region owns {}, and its copies here do not sleep",
                self.0
            )));
        }
        if before.is_asleep() {
            return Ok(StatementResult::Done("SLEEP DATABASE"));
        }
        set_due(session, before, "1".to_owned()).await?;
        session.catch_up().await;
        // It may have been woken again before this node has seen it asleep.
        let has_slept = maps.wait_for(|map| map.database_value(before.id, &SLEEP_DUE).is_none());
        if timeout(PATIENCE, has_slept).await.is_ok_and(|found| found.is_ok()) {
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
        let (mut maps, until) = (session.context.map_watch(), Instant::now() + PATIENCE);
        session.current_map().await?;
        loop {
            let map = maps.borrow_and_update().clone();
            let database = lookup::database(&map, &self.0)?;
            if database.is_settled() || database.is_following() {
                return Ok(StatementResult::Done("WAKE DATABASE"));
            }
            if Instant::now() >= until {
                let full = map.node_without_room(database).filter(|_| database.is_asleep());
                return Err(match full {
                    Some(node) => SqlError::out_of_memory(format!(
                        "{} has no memory for another awake database",
                        map.name_of(node)
                    ))
                    .hint("Those that are awake are in use. Try again, add nodes, or raise awake_memory."),
                    None => SqlError::wrong_state(format!("{} is {}", self.0, database.phase.name()))
                        .hint("See SHOW STATUS."),
                });
            }
            // Somebody else may be first.
            if let Some(wake) = map.wake(database, WakeCause::Use, session.context.now_ms()) {
                let _ = session.propose(wake).await;
            }
            let _ = timeout(POLL, maps.changed()).await;
        }
    }
}
