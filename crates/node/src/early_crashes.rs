//! Counts the daemons in a row that have crashed soon after their start.
//!
//! A crash writes nothing, so each start is counted in advance. An orderly stop or a longer life clears the count.

use quorate_tasks::{run_blocking, spawn_once};
use quorate_transport::files::{self, Secrecy};
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const FILE: &str = "early-crashes";
const SHORT_LIFE: Duration = Duration::from_secs(30);
/// A hung disk must not hold up a start or a stop.
const DISK_DEADLINE: Duration = Duration::from_secs(1);

/// Returns the count before this start.
pub async fn count_start(data_dir: &Path, stop: &CancellationToken) -> u32 {
    let path = data_dir.join(FILE);
    let count = timeout(DISK_DEADLINE, run_blocking(move || increment(&path))).await.unwrap_or(0);
    let data_dir = data_dir.to_owned();
    let stop = stop.clone();
    spawn_once("node.clear_crashes", async move {
        if stop.run_until_cancelled(sleep(SHORT_LIFE)).await.is_some() {
            clear(&data_dir).await;
        }
    });
    count
}

pub async fn clear(data_dir: &Path) {
    let path = data_dir.join(FILE);
    if let Ok(Err(error)) = timeout(DISK_DEADLINE, run_blocking(move || files::remove(&path))).await {
        tracing::warn!(%error, "the count of crashes could not be cleared");
    }
}

fn increment(path: &Path) -> u32 {
    let count: u32 = std::fs::read_to_string(path).unwrap_or_default().parse().unwrap_or(0);
    let next = count.saturating_add(1).to_string();
    if let Err(error) = files::replace(path, next.as_bytes(), Secrecy::Secret) {
        tracing::warn!(%error, "this start could not be counted");
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn starts_count_until_a_daemon_stops_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        assert_eq!([increment(&path), increment(&path), increment(&path)], [0, 1, 2]);
        clear(directory.path()).await;
        assert_eq!(increment(&path), 0);
    }
}
