//! Tells whether an instance is idle. The probe then queries it rarely, and other checks run only after new WAL.
//!
//! Clients, ongoing writes, reconfigurations and signs of trouble all count as use.

use super::Instance;
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// An instance is idle after this time without use.
const IDLE_AFTER: Duration = Duration::from_secs(50);
/// Five probes and the archiver's one query a minute make one query in ten seconds.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(12);

/// Writes without a client count as use once they span this time. Those of one automatic ANALYZE rarely do.
const LASTING_WRITES: Duration = Duration::from_secs(2);

#[derive(Default)]
struct RecentWrites {
    snapshot: String,
    /// The first and the last change of the latest series.
    series: Option<(Instant, Instant)>,
}

impl RecentWrites {
    fn go_on(&mut self, snapshot: &str, now: Instant) -> bool {
        if self.snapshot == snapshot {
            return false;
        }
        snapshot.clone_into(&mut self.snapshot);
        let series = self.series.filter(|(_, last)| now - *last < IDLE_PROBE_INTERVAL + LASTING_WRITES);
        let first = series.map_or(now, |(first, _)| first);
        self.series = Some((first, now));
        now - first >= LASTING_WRITES
    }

    /// Whether one of the last two probes has seen a write.
    fn is_recent(&self, now: Instant) -> bool {
        self.series.is_some_and(|(_, last)| now - last < 2 * IDLE_PROBE_INTERVAL)
    }
}

pub struct Idleness {
    used_at: Mutex<Instant>,
    writes: Mutex<RecentWrites>,
    ended: Notify,
}

impl Idleness {
    pub fn new() -> Idleness {
        Idleness { used_at: Mutex::new(Instant::now()), writes: Mutex::default(), ended: Notify::new() }
    }

    pub fn is_idle(&self) -> bool {
        self.used_at.lock().elapsed() >= IDLE_AFTER
    }

    pub fn note_use(&self) {
        let before = std::mem::replace(&mut *self.used_at.lock(), Instant::now());
        if before.elapsed() >= IDLE_AFTER {
            self.ended.notify_waiters();
        }
    }

    /// A snapshot changes with each transaction that has written, also with one that has no client.
    pub fn note_snapshot(&self, snapshot: &str) {
        if self.writes.lock().go_on(snapshot, Instant::now()) {
            self.note_use();
        }
    }

    pub fn has_recent_write(&self) -> bool {
        self.writes.lock().is_recent(Instant::now())
    }

    /// Waits for `interval`, or longer while the instance is idle.
    pub async fn until_next_probe(&self, interval: Duration) {
        tokio::time::sleep(interval).await;
        let ended = self.ended.notified();
        if self.is_idle() {
            let _ = tokio::time::timeout(IDLE_PROBE_INTERVAL, ended).await;
        }
    }
}

impl Instance {
    pub fn is_idle(&self) -> bool {
        self.inner.idleness.is_idle()
    }

    /// When the daemon last noticed a use, which is never before that use.
    pub fn last_use(&self) -> Instant {
        *self.inner.idleness.used_at.lock()
    }

    pub(crate) fn note_use(&self) {
        self.inner.idleness.note_use();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writes_that_go_on_count_as_use() {
        let began = Instant::now();
        let mut writes = RecentWrites::default();
        let probes = [(0, "a"), (1, "b"), (11, "b"), (60, "c"), (71, "d"), (72, "e"), (99, "f")];
        let uses = probes
            .into_iter()
            .filter(|(at, snapshot)| writes.go_on(snapshot, began + Duration::from_secs(*at)));
        assert_eq!(Vec::from_iter(uses), [(71, "d"), (72, "e")]);
        assert!(writes.is_recent(began + Duration::from_secs(112)));
        assert!(!writes.is_recent(began + Duration::from_secs(160)));
    }
}
