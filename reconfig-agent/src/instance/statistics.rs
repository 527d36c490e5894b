//! PostgreSQL's own statistics, for monitoring.

use super::Instance;
use super::error::InstanceError;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(2);

/// Views are read as JSON, because their columns differ between majors. The daemon's own databases are left out.
const STATISTICS: &str = "WITH tenant AS (SELECT oid FROM pg_database WHERE datname NOT IN (current_database(), 'template0', 'template1')
        ORDER BY oid LIMIT 1),
    sessions AS (SELECT * FROM pg_stat_activity WHERE datid = (TABLE tenant) AND backend_type = 'client backend')
    SELECT 'pg_stat_database_' || key, '', value FROM pg_stat_database s, json_each_text(to_json(s)) WHERE datid = (TABLE tenant)
    UNION ALL SELECT 'pg_stat_bgwriter_' || key || '_total', '', value FROM pg_stat_bgwriter s, json_each_text(to_json(s))
    UNION ALL SELECT name, state, value FROM unnest(ARRAY['active', 'idle', 'idle in transaction', 'idle in transaction (aborted)']) state,
        LATERAL (SELECT count(*), extract(epoch FROM max(now() - xact_start)) FROM sessions s WHERE s.state = state.state) found (count, longest),
        LATERAL (VALUES ('pg_stat_activity_count', count::text), ('pg_stat_activity_max_tx_duration', coalesce(longest, 0)::text)) v (name, value)
    UNION ALL SELECT 'pg_locks_count', lower(mode), count(*)::text FROM pg_locks WHERE database = (TABLE tenant) GROUP BY mode
    UNION ALL VALUES ('pg_settings_max_connections', '', current_setting('max_connections')),
        ('pg_settings_shared_buffers_bytes', '', pg_size_bytes(current_setting('shared_buffers'))::text),
        ('pg_postmaster_start_time_seconds', '', extract(epoch FROM pg_postmaster_start_time())::text)";

#[derive(Clone, Debug)]
pub struct InstanceStatistic {
    /// As in postgres_exporter.
    pub name: String,
    /// A session's state or a lock's mode. Otherwise empty.
    pub label: String,
    pub value: f64,
}

impl Instance {
    pub async fn statistics(&self) -> Result<Vec<InstanceStatistic>, InstanceError> {
        let rows = self.inner.sessions.rows("reading the statistics", STATISTICS, DEADLINE).await?;
        let numbers = rows.iter().filter_map(|row| {
            let (name, label) = (row.text(0)?.to_owned(), row.text(1)?.to_owned());
            Some(InstanceStatistic { name, label, value: row.text(2)?.parse().ok()? })
        });
        Ok(numbers.collect())
    }
}
