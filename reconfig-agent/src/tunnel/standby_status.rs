//! The replication status of one standby, as its end of the tunnel observes it.

use super::handshake::Purpose;
use super::parser::Sighting;
use super::relay::Observe;
use parking_lot::Mutex;
use quorate_model::{Epoch, Lsn};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Written by the relays of one [`super::Downstream`].
pub struct Ledger {
    /// Highest flush position that the standby reported.
    acknowledged: AtomicU64,
    /// The end of WAL that the current primary reported.
    upstream_end: AtomicU64,
    /// The end of the WAL that the current primary sent.
    shipped: AtomicU64,
    /// Nanoseconds after `began`, plus one; zero: never.
    last_heard: AtomicU64,
    /// Since when the standby has had unflushed WAL without progress. Encoded like the previous field.
    behind_since: AtomicU64,
    /// Consecutive streams that the current primary ended because the requested WAL is gone.
    refused: AtomicU32,
    began: Instant,
    held: AtomicU32,
    /// The stream that `streaming` describes.
    streamer: Mutex<Option<u64>>,
    streaming: watch::Sender<Option<Epoch>>,
}

impl Default for Ledger {
    fn default() -> Self {
        Ledger {
            acknowledged: AtomicU64::new(0),
            upstream_end: AtomicU64::new(0),
            shipped: AtomicU64::new(0),
            last_heard: AtomicU64::new(0),
            behind_since: AtomicU64::new(0),
            refused: AtomicU32::new(0),
            began: Instant::now(),
            held: AtomicU32::new(0),
            streamer: Mutex::new(None),
            streaming: watch::Sender::new(None),
        }
    }
}

/// A primary that is silent for this long between streams counts as gone, which excuses missing
/// acknowledgements.
const SILENCE: Duration = Duration::from_secs(3);

/// A newly promoted primary returns the same error for a segment that it has not created yet, so one is not
/// enough.
const REFUSALS: u32 = 3;

impl Ledger {
    pub fn acknowledged(&self) -> Lsn {
        Lsn(self.acknowledged.load(Ordering::Acquire))
    }

    pub fn upstream_end(&self) -> Lsn {
        Lsn(self.upstream_end.load(Ordering::Acquire))
    }

    pub fn last_heard(&self) -> Option<Instant> {
        self.at(&self.last_heard)
    }

    fn at(&self, moment: &AtomicU64) -> Option<Instant> {
        let nanos = moment.load(Ordering::Acquire).checked_sub(1)?;
        Some(self.began + Duration::from_nanos(nanos))
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64 + 1
    }

    /// How long the standby has had WAL to flush without making progress, across reconnects.
    pub fn takes_no_log_for(&self) -> Option<Duration> {
        let since = self.at(&self.behind_since)?;
        // A hung standby reads nothing, so nothing arrives from its primary either, but the stream stays
        // open.
        let has_primary =
            self.streaming().is_some() || self.last_heard().is_some_and(|heard| heard.elapsed() < SILENCE);
        has_primary.then(|| since.elapsed())
    }

    /// Whether the primary has recycled WAL that the standby needs, so that it can never stream.
    pub fn is_log_gone(&self) -> bool {
        self.refused.load(Ordering::Acquire) >= REFUSALS
    }

    pub fn streaming(&self) -> Option<Epoch> {
        *self.streaming.borrow()
    }

    pub fn watch(&self) -> watch::Receiver<Option<Epoch>> {
        self.streaming.subscribe()
    }

    /// Connections that wait for a primary.
    pub fn held(&self) -> u32 {
        self.held.load(Ordering::Acquire)
    }

    /// Counts a waiting connection until the guard is dropped.
    pub fn hold(self: &Arc<Self>) -> Held {
        self.held.fetch_add(1, Ordering::AcqRel);
        super::telemetry::held().increment(1.0);
        Held(self.clone())
    }

    /// Resets everything that depends on the primary.
    pub fn rerouted(&self) {
        self.upstream_end.store(0, Ordering::Release);
        self.shipped.store(0, Ordering::Release);
        self.behind_since.store(0, Ordering::Release);
        self.refused.store(0, Ordering::Release);
    }

    fn heard(&self, end: Lsn, shipped: Option<Lsn>) {
        let now = self.now();
        self.upstream_end.fetch_max(end.0, Ordering::AcqRel);
        self.last_heard.store(now, Ordering::Release);
        let Some(shipped) = shipped else { return };
        self.refused.store(0, Ordering::Release);
        self.shipped.fetch_max(shipped.0, Ordering::AcqRel);
        if shipped > self.acknowledged() && self.behind_since.load(Ordering::Acquire) == 0 {
            self.behind_since.store(now, Ordering::Release);
        }
    }

    fn flushed(&self, flush: Lsn) {
        if self.acknowledged.fetch_max(flush.0, Ordering::AcqRel) < flush.0 {
            let is_behind = flush.0 < self.shipped.load(Ordering::Acquire);
            self.behind_since.store(if is_behind { self.now() } else { 0 }, Ordering::Release);
        }
    }

    fn began_streaming(&self, stream: u64, epoch: Epoch) {
        let mut streamer = self.streamer.lock();
        *streamer = Some(stream);
        self.streaming.send_replace(Some(epoch));
    }

    fn ended_streaming(&self, stream: u64) {
        let mut streamer = self.streamer.lock();
        if *streamer == Some(stream) {
            *streamer = None;
            self.streaming.send_replace(None);
        }
    }
}

/// A connection that waits.
pub struct Held(Arc<Ledger>);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.held.fetch_sub(1, Ordering::AcqRel);
        super::telemetry::held().decrement(1.0);
    }
}

/// Records the events of one relay.
pub struct Clerk {
    ledger: Arc<Ledger>,
    stream: u64,
    epoch: Epoch,
    purpose: Purpose,
    streaming: bool,
}

impl Clerk {
    /// `stream` is unique among the standby's streams.
    pub fn new(ledger: Arc<Ledger>, stream: u64, epoch: Epoch, purpose: Purpose) -> Clerk {
        Clerk { ledger, stream, epoch, purpose, streaming: false }
    }

    fn stop(&mut self) {
        if std::mem::take(&mut self.streaming) {
            self.ledger.ended_streaming(self.stream);
        }
    }
}

impl Observe for Clerk {
    fn saw(&mut self, event: Sighting) {
        match (self.purpose, event) {
            (_, Sighting::CopyBothBegan) => {}
            (_, Sighting::CopyBothEnded) => self.stop(),
            (Purpose::Stream, Sighting::LogGone) => {
                self.ledger.refused.fetch_add(1, Ordering::AcqRel);
            }
            (Purpose::Stream, Sighting::Heard { end, shipped }) => {
                self.ledger.heard(end, shipped);
                if !self.streaming {
                    self.streaming = true;
                    self.ledger.began_streaming(self.stream, self.epoch);
                }
            }
            // Recorded before it is forwarded, so the primary never knows a higher position.
            (Purpose::Stream, Sighting::Flushed { flush }) => {
                self.ledger.flushed(flush);
            }
            (Purpose::Copy | Purpose::Rewind, _) => {}
        }
    }

    fn thins_reports(&self) -> bool {
        self.purpose == Purpose::Stream
    }
}

impl Drop for Clerk {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streaming_begins_with_the_first_byte_heard_and_ends_with_the_stream() {
        let ledger = Arc::new(Ledger::default());
        let mut clerk = Clerk::new(ledger.clone(), 1, Epoch::new(0, 2, 0), Purpose::Stream);
        clerk.saw(Sighting::CopyBothBegan);
        assert_eq!((ledger.streaming(), ledger.last_heard()), (None, None));
        clerk.saw(Sighting::Heard { end: Lsn(10), shipped: None });
        clerk.saw(Sighting::Flushed { flush: Lsn(7) });
        clerk.saw(Sighting::Flushed { flush: Lsn(5) });
        assert_eq!(ledger.streaming(), Some(Epoch::new(0, 2, 0)));
        assert_eq!((ledger.acknowledged(), ledger.upstream_end()), (Lsn(7), Lsn(10)));
        assert!(ledger.last_heard().is_some());
        drop(clerk);
        assert_eq!(ledger.streaming(), None);
        ledger.rerouted();
        assert_eq!((ledger.acknowledged(), ledger.upstream_end()), (Lsn(7), Lsn(0)));
    }

    #[test]
    fn a_late_end_of_an_old_stream_does_not_end_the_new_one() {
        let ledger = Arc::new(Ledger::default());
        let mut old = Clerk::new(ledger.clone(), 1, Epoch::new(0, 1, 0), Purpose::Stream);
        old.saw(Sighting::Heard { end: Lsn(1), shipped: None });
        let mut new = Clerk::new(ledger.clone(), 2, Epoch::new(0, 2, 0), Purpose::Stream);
        new.saw(Sighting::Heard { end: Lsn(1), shipped: None });
        drop(old);
        assert_eq!(ledger.streaming(), Some(Epoch::new(0, 2, 0)));
    }

    #[test]
    fn a_stalled_standby_is_detected_across_reconnects() {
        let ledger = Arc::new(Ledger::default());
        let log = |shipped| Sighting::Heard { end: Lsn(90), shipped: Some(Lsn(shipped)) };
        let stream = |number| Clerk::new(ledger.clone(), number, Epoch::new(0, 2, 0), Purpose::Stream);
        let mut clerk = stream(1);
        clerk.saw(log(10));
        clerk.saw(Sighting::Flushed { flush: Lsn(10) });
        assert_eq!(ledger.takes_no_log_for(), None);
        clerk.saw(Sighting::Heard { end: Lsn(90), shipped: None });
        assert_eq!(ledger.takes_no_log_for(), None, "held back by its primary");
        for number in 2..5 {
            clerk = stream(number);
            clerk.saw(Sighting::Flushed { flush: Lsn(10) });
            clerk.saw(log(20));
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(ledger.takes_no_log_for() > Some(Duration::from_millis(14)));
        let before = Instant::now();
        clerk.saw(log(30));
        clerk.saw(Sighting::Flushed { flush: Lsn(20) });
        assert!(ledger.takes_no_log_for() <= Some(before.elapsed()), "slow is not stuck");
        ledger.rerouted();
        assert_eq!(ledger.takes_no_log_for(), None);
    }

    /// Errors of a previous primary must not get a replica rebuilt under the next.
    #[test]
    fn only_the_current_primary_can_report_wal_as_gone() {
        let ledger = Arc::new(Ledger::default());
        let mut clerk = Clerk::new(ledger.clone(), 1, Epoch::new(0, 2, 0), Purpose::Stream);
        for _ in 0..REFUSALS {
            assert!(!ledger.is_log_gone());
            clerk.saw(Sighting::LogGone);
        }
        assert!(ledger.is_log_gone());
        ledger.rerouted();
        assert!(!ledger.is_log_gone());
    }

    /// An incomplete replica never counts (I11).
    #[test]
    fn a_base_backup_acknowledges_nothing() {
        let ledger = Arc::new(Ledger::default());
        let mut clerk = Clerk::new(ledger.clone(), 1, Epoch::new(0, 2, 0), Purpose::Copy);
        clerk.saw(Sighting::Heard { end: Lsn(10), shipped: None });
        clerk.saw(Sighting::Flushed { flush: Lsn(7) });
        assert_eq!((ledger.streaming(), ledger.acknowledged()), (None, Lsn(0)));
    }
}
