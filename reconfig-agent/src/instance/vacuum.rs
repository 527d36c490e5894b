//! What autovacuum cannot do for itself: name what holds it back, and count dead rows again after a promotion.

use super::Instance;
use super::error::InstanceError;
use super::session::{SqlPurpose, SqlSession};
use quorate_model::Wraparound;
use std::time::Duration;
use tokio::time::sleep;

const WHAT: &str = "analyzing";
const QUICK: Duration = Duration::from_secs(2);
const LOCK_POLL: Duration = Duration::from_millis(200);
/// Of the sessions that analyze, which a switchover does not wait for.
pub(super) const ANALYZER: &str = "quorate_analyze";

impl Instance {
    /// `age` is that of a primary's oldest unfrozen id.
    pub async fn wraparound(&self, age: u64) -> Result<Option<Wraparound>, InstanceError> {
        const OLDEST: &str = "SELECT what FROM (\
                SELECT format('the prepared transaction %L', left(gid, 60)) what, age(transaction) FROM pg_prepared_xacts \
                UNION ALL SELECT format('the transaction of pid %s', pid), greatest(age(backend_xid), age(backend_xmin)) \
                FROM pg_stat_activity WHERE backend_type = 'client backend' AND xact_start < now() - interval '1 min') open \
            WHERE age IS NOT NULL ORDER BY age DESC LIMIT 1";
        if age < Wraparound::WARN_AT_AGE {
            return Ok(None);
        }
        let oldest = self.inner.sessions.rows("looking for old transactions", OLDEST, QUICK).await?;
        let blocker = oldest.first().and_then(|row| row.text(0)).map(str::to_owned);
        Ok(Some(Wraparound { ids_left: (1u64 << 31).saturating_sub(age), blocker }))
    }

    /// The counters of dead rows are not replicated. `ANALYZE` estimates them, here as gently as autovacuum would.
    pub async fn analyze_after_promotion(&self) -> Result<(), InstanceError> {
        const DATABASES: &str = "SELECT datname FROM pg_database WHERE datname NOT IN (current_database(), 'template0', 'template1') \
            ORDER BY oid LIMIT 1";
        const TABLES: &str = "SELECT relid::regclass FROM pg_stat_user_tables JOIN pg_class ON oid = relid \
            WHERE relkind IN ('r', 'm') AND relpersistence = 'p' \
                AND coalesce(greatest(last_analyze, last_autoanalyze) < pg_postmaster_start_time(), true) \
                AND NOT EXISTS (SELECT FROM pg_options_to_table(reloptions) \
                    WHERE CASE option_name WHEN 'autovacuum_enabled' THEN NOT option_value::bool END) \
            ORDER BY relpages";
        for database in self.inner.sessions.rows(WHAT, DATABASES, QUICK).await? {
            let name = database.text(0).unwrap_or_default();
            let session = SqlSession::open_in(name, &self.inner.paths.sockets, SqlPurpose::Local).await?;
            // ANALYZE fires no event trigger, and the table owner's functions that it calls must not skip triggers.
            session.rows(WHAT, "SET session_replication_role = origin").await?;
            let gently = format!(
                "SET vacuum_cost_delay = 2; SET client_min_messages = error; SET application_name = {ANALYZER}; SELECT pg_backend_pid()"
            );
            let pid: u32 = session.row(WHAT, &gently).await?.get(0)?;
            let analyze = async {
                for table in session.rows(WHAT, TABLES).await? {
                    let analyze = format!("ANALYZE (SKIP_LOCKED) {}", table.text(0).unwrap_or_default());
                    match session.rows(WHAT, &analyze).await {
                        // It was dropped, or somebody needed its lock.
                        Ok(_) | Err(InstanceError::Sql { .. }) => drop(session.take_warnings()),
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            };
            tokio::select! {
                analyzed = analyze => analyzed?,
                never = self.cancel_when_blocking(pid) => never,
            }
        }
        Ok(())
    }

    async fn cancel_when_blocking(&self, backend: u32) -> ! {
        let cancel = format!(
            "SELECT pg_cancel_backend({backend}) FROM pg_stat_activity \
             WHERE CASE WHEN wait_event_type = 'Lock' THEN {backend} = ANY (pg_blocking_pids(pid)) END LIMIT 1"
        );
        loop {
            sleep(LOCK_POLL).await;
            let _ = self.inner.sessions.rows(WHAT, &cancel, QUICK).await;
        }
    }
}
