//! Tells readers how far a standby has replayed the WAL, for as long as one of its streams lasts.

use parking_lot::Mutex;
use quorate_model::Lsn;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::watch;

/// The replay position that a standby has reported on one stream.
#[derive(Default)]
pub struct ReplayFeed {
    replayed: AtomicU64,
    is_watched: AtomicBool,
    sender: Mutex<Option<watch::Sender<Lsn>>>,
}

impl ReplayFeed {
    pub fn report(&self, replayed: Lsn) {
        // SeqCst: either this sees a new watcher, or that watcher sees this position.
        if self.replayed.fetch_max(replayed.0, Ordering::SeqCst) < replayed.0 && self.is_watched() {
            self.sender.lock().as_ref().map(|sender| sender.send_replace(replayed));
        }
    }

    pub fn replayed(&self) -> Lsn {
        Lsn(self.replayed.load(Ordering::SeqCst))
    }

    pub fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::SeqCst)
    }

    /// All receivers belong to one channel, until [`ReplayFeed::close`].
    pub fn watch(&self) -> watch::Receiver<Lsn> {
        let mut sender = self.sender.lock();
        self.is_watched.store(true, Ordering::SeqCst);
        sender.get_or_insert_with(|| watch::Sender::new(self.replayed())).subscribe()
    }

    pub fn close(&self) {
        let mut sender = self.sender.lock();
        self.is_watched.store(false, Ordering::SeqCst);
        *sender = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watcher_gets_earlier_reports_and_sees_the_end() {
        let feed = ReplayFeed::default();
        feed.report(Lsn(7));
        let replayed = feed.watch();
        assert_eq!(*replayed.borrow(), Lsn(7));
        feed.report(Lsn(9));
        feed.report(Lsn(0));
        assert_eq!(*replayed.borrow(), Lsn(9));
        feed.close();
        assert!(replayed.has_changed().is_err());
        assert!(!feed.watch().same_channel(&replayed));
    }
}
