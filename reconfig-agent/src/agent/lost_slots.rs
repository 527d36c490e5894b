//! Primaries recreate their lost replication slots.
//!
//! PostgreSQL 18 refuses to stream from a lost slot even if it has the WAL that is asked for. A new copy's slot is lost
//! whenever its base backup outlasts `max_slot_wal_keep_size`, so a large, busy database would be copied for ever.

use super::Agent;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(2);

impl Agent {
    pub(super) async fn watch_slots(self) {
        while self.0.stop.run_until_cancelled(tokio::time::sleep(CHECK_EVERY)).await.is_some() {
            let checks = self.replicas().into_iter().map(|replica| async move {
                let leads = replica.state().leading.is_some();
                if leads && replica.instance.has_lost_slot().await {
                    // The reconciler arranges the slots again.
                    replica.state().slots = None;
                    replica.wake.notify_one();
                }
            });
            futures::future::join_all(checks).await;
        }
    }
}
