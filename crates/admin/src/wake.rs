//! Wakes a database for a statement.

use crate::statement::StatementContext;
use quorate_model::sleep::WakeCause;
use quorate_model::{DatabaseName, SqlError, lookup};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A wake that has found no memory must be asked for again, even if the map does not change.
const POLL: Duration = Duration::from_millis(200);

/// Returns once the database has a primary that serves, or follows another region.
pub async fn until_awake(
    session: &StatementContext,
    name: &DatabaseName,
    cause: WakeCause,
    limit: Duration,
) -> Result<(), SqlError> {
    let mut maps = session.context.map_watch();
    let deadline = Instant::now() + limit;
    loop {
        let map = maps.borrow_and_update().clone();
        let database = lookup::database(&map, name)?;
        if database.is_settled() || database.is_following() {
            return Ok(());
        }
        if Instant::now() >= deadline {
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
