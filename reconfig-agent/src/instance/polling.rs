//! The pauses between checks of something that PostgreSQL is about to finish.
//!
//! A check takes the processor from the very process that it waits for, so the pauses grow with the wait.

use quorate_tasks::Backoff;
use std::time::Duration;

const LONGEST_PAUSE: Duration = Duration::from_millis(50);

pub async fn pause_poll(shortest: Duration, waited: Duration) {
    tokio::time::sleep(Backoff::new(shortest, LONGEST_PAUSE).poll_delay(waited)).await;
}
