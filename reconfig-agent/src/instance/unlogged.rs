//! Lists the unlogged tables of an instance. Their rows are not replicated, so any change of the primary empties them.

use super::Instance;
use super::error::InstanceError;
use super::session::{SqlPurpose, SqlSession, within};
use std::time::Duration;

const WHAT: &str = "listing unlogged tables";
const DEADLINE: Duration = Duration::from_secs(2);
/// The query reads only the catalog, so it waits for no table's lock, and a standby can answer it.
const TABLES: &str = "SELECT oid::regclass::text, count(*) OVER () FROM pg_class \
    WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 1 LIMIT 20";

impl Instance {
    /// Returns a list for a message, such as `public.a, public.b and 3 more`. It is empty if there are no such tables.
    pub async fn unlogged_tables(&self, database: &str) -> Result<String, InstanceError> {
        let query = async {
            let session = SqlSession::open_in(database, &self.inner.paths.sockets, SqlPurpose::Quick).await?;
            session.rows(WHAT, TABLES).await
        };
        let rows = within(WHAT, DEADLINE, query).await?;
        let Some(first) = rows.first() else { return Ok(String::new()) };
        let omitted = first.get::<usize>(1)?.saturating_sub(rows.len());
        let names = Vec::from_iter(rows.iter().filter_map(|row| row.text(0))).join(", ");
        // A tenant chooses the names, and an operator's terminal shows them.
        let names = names.replace(char::is_control, "?");
        Ok(if omitted == 0 { names } else { format!("{names} and {omitted} more") })
    }
}
