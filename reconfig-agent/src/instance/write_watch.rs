//! Tells a slow program from a stuck one by the files that it writes.

use std::path::Path;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep};

/// Relations are in `base/OID/FILE`.
const DEPTH: u32 = 3;
const LOOKS_PER_LIMIT: u32 = 24;

/// Returns once nothing in the directory has been written for `limit`.
pub(super) async fn until_unwritten(directory: &Path, limit: Duration, on_write: impl Fn()) {
    let mut last = None;
    let mut written_at = Instant::now();
    loop {
        sleep(limit / LOOKS_PER_LIMIT).await;
        let directory = directory.to_owned();
        let newest =
            quorate_tasks::spawn_blocking(move || last_write(&directory, DEPTH)).await.ok().flatten();
        if newest != last {
            last = newest;
            written_at = Instant::now();
            on_write();
        } else if written_at.elapsed() >= limit {
            return;
        }
    }
}

fn last_write(directory: &Path, depth: u32) -> Option<SystemTime> {
    let of_entry = |entry: std::fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        let inside = (metadata.is_dir() && depth > 1).then(|| last_write(&entry.path(), depth - 1));
        metadata.modified().ok().max(inside.flatten())
    };
    std::fs::read_dir(directory).ok()?.flatten().filter_map(of_entry).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn the_limit_counts_from_the_last_write() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(directory.path().join("base/1")).unwrap();
        let file = std::fs::File::create(directory.path().join("base/1/2")).unwrap();
        let writes_left = Cell::new(3 * LOOKS_PER_LIMIT);
        let write = || {
            if writes_left.replace(writes_left.get().saturating_sub(1)) > 0 {
                file.set_modified(SystemTime::now() + Duration::from_secs(60)).unwrap();
            }
        };
        until_unwritten(directory.path(), Duration::from_millis(200), write).await;
        assert_eq!(writes_left.get(), 0);
    }
}
