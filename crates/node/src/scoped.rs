//! Gives spawned tasks the lifetime of a future, for the deprecated functions that ran until they were dropped.

use tokio_util::sync::CancellationToken;

/// Returns when `stop` is cancelled, and cancels it when it is dropped.
pub async fn until_dropped(stop: CancellationToken, start: impl FnOnce(&CancellationToken)) {
    let _guard = stop.clone().drop_guard();
    start(&stop);
    stop.cancelled().await;
}
