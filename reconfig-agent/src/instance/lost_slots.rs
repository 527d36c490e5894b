//! Replication slots that PostgreSQL invalidated at `max_slot_wal_keep_size`.

use super::Instance;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(2);

impl Instance {
    /// Whether [`Instance::ensure_slots`] has a slot to recreate. False if the instance does not answer.
    pub async fn has_lost_slot(&self) -> bool {
        const LOST: &str = "SELECT 1 FROM pg_replication_slots \
            WHERE wal_status = 'lost' AND slot_type = 'physical' AND NOT temporary";
        self.inner
            .sessions
            .rows("looking for lost slots", LOST, DEADLINE)
            .await
            .is_ok_and(|rows| !rows.is_empty())
    }
}
