//! Finds unlogged tables and other state that is not replicated, and so is lost with any change of the primary.

use super::Instance;
use super::error::InstanceError;
use super::session::{SqlPurpose, SqlRow, SqlSession, within};
use std::time::Duration;

const WHAT: &str = "listing unlogged tables";
const DEADLINE: Duration = Duration::from_secs(2);
/// The query reads only the catalog, so it waits for no table's lock, and a standby can answer it.
const TABLES: &str = "SELECT oid::regclass::text, count(*) OVER () FROM pg_class \
    WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 1 LIMIT 20";
const UNREPLICATED: &str = "SELECT CASE \
    WHEN EXISTS (SELECT FROM pg_class WHERE relpersistence = 'u') THEN 'the database has an unlogged table or sequence' \
    WHEN EXISTS (SELECT FROM pg_class WHERE relpersistence = 't') THEN 'a session has a temporary table' \
    WHEN EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory') THEN 'a session holds an advisory lock' \
    WHEN EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walsender' AND datname = current_database()) \
        THEN 'a client reads a logical slot' END";

impl Instance {
    /// Describes one thing that a switchover would lose.
    pub async fn unreplicated_state(&self, database: &str) -> Result<Option<String>, InstanceError> {
        let rows = self.read_catalog(database, UNREPLICATED).await?;
        Ok(rows.first().and_then(|row| row.text(0)).map(str::to_owned))
    }

    /// Returns a list for a message, such as `public.a, public.b and 3 more`. It is empty if there are no such tables.
    pub async fn unlogged_tables(&self, database: &str) -> Result<String, InstanceError> {
        let rows = self.read_catalog(database, TABLES).await?;
        let Some(first) = rows.first() else { return Ok(String::new()) };
        let omitted = first.get::<usize>(1)?.saturating_sub(rows.len());
        let names = Vec::from_iter(rows.iter().filter_map(|row| row.text(0))).join(", ");
        // A tenant chooses the names, and an operator's terminal shows them.
        let names = names.replace(char::is_control, "?");
        Ok(if omitted == 0 { names } else { format!("{names} and {omitted} more") })
    }

    async fn read_catalog(&self, database: &str, sql: &str) -> Result<Vec<SqlRow>, InstanceError> {
        let query = async {
            let session = SqlSession::open_in(database, &self.inner.paths.sockets, SqlPurpose::Quick).await?;
            session.rows(WHAT, sql).await
        };
        within(WHAT, DEADLINE, query).await
    }
}
