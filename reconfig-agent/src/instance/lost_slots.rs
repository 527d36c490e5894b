//! Replication slots that PostgreSQL invalidated at `max_slot_wal_keep_size`.

use super::Instance;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(2);

impl Instance {
    /// Whether [`Instance::ensure_slots`] has a slot to recreate. False if the instance does not answer.
    pub async fn has_lost_slot(&self) -> bool {
        const LOST: &str = "SELECT EXISTS (SELECT FROM pg_replication_slots \
            WHERE wal_status = 'lost' AND slot_type = 'physical' AND NOT temporary)";
        let row = self.inner.sessions.repeated_row("looking for lost slots", LOST, DEADLINE).await;
        row.and_then(|row| row.is_true(0)).unwrap_or(false)
    }
}
