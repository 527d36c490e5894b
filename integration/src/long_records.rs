//! A load that writes records of the log which are nearly as long as a segment, so that a fault often finds one that goes
//! on in the next segment.

use crate::Endpoint;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Such a message waits for no replica, so it is written only while no slot is more than 16 MiB behind. Otherwise the
/// backlog grows without bound on a busy machine, and every commit queues behind it.
const RECORD: &str = "SELECT pg_logical_emit_message(false, 'test', repeat('x', 3500000)) \
    WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE pg_current_wal_insert_lsn() - restart_lsn > 16777216)";
const PAUSE: Duration = Duration::from_millis(20);

/// Writes until it is dropped.
pub struct LongRecords(JoinHandle<()>);

impl LongRecords {
    pub fn begin(port: Endpoint) -> LongRecords {
        LongRecords(tokio::spawn(async move {
            loop {
                if let Ok(session) = port.session().await {
                    while session.run(RECORD).await.is_ok() {
                        tokio::time::sleep(PAUSE).await;
                    }
                }
                tokio::time::sleep(PAUSE).await;
            }
        }))
    }
}

impl Drop for LongRecords {
    fn drop(&mut self) {
        self.0.abort();
    }
}
