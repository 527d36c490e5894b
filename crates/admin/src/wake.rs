//! Wakes a database for a statement.

use crate::statement::StatementContext;
use quorate_model::sleep::WakeCause;
use quorate_model::{ActivityState, DatabaseId, DatabaseName, SqlError, lookup};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A wake that has found no memory must be asked for again, even if the map does not change.
const POLL: Duration = Duration::from_millis(200);

/// Returns once the database has a primary that serves, or follows another region. `limit` counts from when the wake
/// last advanced or waited in a queue.
pub async fn until_awake(
    session: &StatementContext,
    name: &DatabaseName,
    cause: WakeCause,
    limit: Duration,
) -> Result<(), SqlError> {
    // Many statements at once take turns in the queue of wakes, and that wait does not count against the limit.
    if let Some(backups) = session.context.backups() {
        let database = lookup::database(&session.context.map(), name)?.id;
        backups.wake(database, cause).await;
    }
    let mut maps = session.context.map_watch();
    let mut deadline = Instant::now() + limit;
    loop {
        let map = maps.borrow_and_update().clone();
        let database = lookup::database(&map, name)?;
        if database.is_settled() || database.is_following() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let is_waking =
                map.lifecycle(database.id).is_some_and(|state| state.activity == ActivityState::Waking);
            if is_waking && let Some(left) = time_left(session, database.id, limit).await {
                deadline = Instant::now() + left.max(POLL);
                continue;
            }
            // The wake may have ended while the nodes were asked.
            if lookup::database(&session.context.map(), name)?.is_settled() {
                return Ok(());
            }
            let full = map.node_without_room(database).filter(|_| database.is_asleep());
            return Err(match full {
                Some(node) => SqlError::out_of_memory(format!(
                    "{} has no memory for another awake database",
                    map.name_of(node)
                ))
                .hint("Those that are awake are in use. Try again, add nodes, or raise awake_memory."),
                None => SqlError::wrong_state(format!("{name} is {}", database.phase.name()))
                    .hint("See SHOW STATUS."),
            });
        }
        if let Some(wake) = map.wake(database, cause, session.context.now_ms()) {
            // The proposal fails if a client has woken the database first.
            let _ = session.propose(wake).await;
        }
        let _ = timeout(POLL, maps.changed()).await;
    }
}

/// What remains of `limit` since one of the database's replicas last advanced or waited in its node's work queue.
async fn time_left(session: &StatementContext, database: DatabaseId, limit: Duration) -> Option<Duration> {
    let reports = session.context.reports().await;
    let own = reports.iter().filter(|report| report.database == database);
    let idle_ms = own.filter_map(|report| report.details.since_progress_ms).min()?;
    limit.checked_sub(Duration::from_millis(idle_ms))
}
