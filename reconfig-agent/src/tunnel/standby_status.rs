//! The replication status of one standby, as its end of the tunnel observes it.

use super::handshake::TunnelPurpose;
use super::parser::ReplicationEvent;
use super::relay::RelayObserver;
use super::replay_feed::ReplayFeed;
use parking_lot::Mutex;
use quorate_model::{Epoch, Lsn};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Written by the relays of one [`super::Downstream`].
pub struct StandbyStatus {
    /// Highest flush position that the standby reported.
    acknowledged: AtomicU64,
    /// The same within the latest term. A rewind takes the other's log away.
    of_term: Mutex<Option<(Epoch, Lsn)>>,
    /// The end of WAL that the current primary reported.
    upstream_end: AtomicU64,
    /// The end of the WAL that the current primary sent.
    shipped: AtomicU64,
    /// Nanoseconds after `began`, plus one; zero: never.
    last_heard: AtomicU64,
    /// Since when the standby has had unflushed WAL without progress. Encoded like the previous field.
    behind_since: AtomicU64,
    /// When the standby last connected. Encoded likewise.
    last_connected: AtomicU64,
    /// The bytes of all its streams.
    received_bytes: AtomicU64,
    /// The standby waits for the rest of a message, and can flush none of it until then.
    is_mid_message: AtomicBool,
    /// Consecutive streams that the current primary ended because the requested WAL is gone.
    refused: AtomicU32,
    began: Instant,
    held: AtomicU32,
    /// The stream that `streaming` describes.
    streamer: Mutex<Option<(u64, Arc<ReplayFeed>)>>,
    streaming: watch::Sender<Option<Epoch>>,
}

impl Default for StandbyStatus {
    fn default() -> Self {
        StandbyStatus {
            acknowledged: AtomicU64::new(0),
            of_term: Mutex::new(None),
            upstream_end: AtomicU64::new(0),
            shipped: AtomicU64::new(0),
            last_heard: AtomicU64::new(0),
            behind_since: AtomicU64::new(0),
            last_connected: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            is_mid_message: AtomicBool::new(false),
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

impl StandbyStatus {
    pub fn acknowledged(&self) -> Lsn {
        Lsn(self.acknowledged.load(Ordering::Acquire))
    }

    /// How far the standby has flushed the log of the latest primary that it has followed, with that one's term.
    pub fn flushed_in_term(&self) -> Option<(Epoch, Lsn)> {
        *self.of_term.lock()
    }

    pub fn upstream_end(&self) -> Lsn {
        Lsn(self.upstream_end.load(Ordering::Acquire))
    }

    pub fn last_heard(&self) -> Option<Instant> {
        self.at(&self.last_heard)
    }

    pub(super) fn last_connected(&self) -> Option<Instant> {
        self.at(&self.last_connected)
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    fn at(&self, moment: &AtomicU64) -> Option<Instant> {
        let nanos = moment.load(Ordering::Acquire).checked_sub(1)?;
        Some(self.began + Duration::from_nanos(nanos))
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64 + 1
    }

    /// How long the standby has had WAL to flush without making progress, across reconnects.
    pub fn stalled_for(&self) -> Option<Duration> {
        let since = self.at(&self.behind_since).filter(|_| !self.is_mid_message.load(Ordering::Acquire))?;
        // A hung standby reads nothing, so nothing arrives from its primary either, but the stream stays
        // open.
        let has_primary =
            self.streaming().is_some() || self.last_heard().is_some_and(|heard| heard.elapsed() < SILENCE);
        has_primary.then(|| since.elapsed())
    }

    /// Whether the primary has recycled WAL that the standby needs, so that it can never stream.
    pub fn is_wal_gone(&self) -> bool {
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
    pub fn hold(self: &Arc<Self>) -> HeldConnection {
        self.last_connected.store(self.now(), Ordering::Release);
        self.held.fetch_add(1, Ordering::AcqRel);
        super::telemetry::held().increment(1.0);
        HeldConnection(self.clone())
    }

    /// Resets everything that depends on the primary.
    pub fn rerouted(&self) {
        self.upstream_end.store(0, Ordering::Release);
        self.shipped.store(0, Ordering::Release);
        self.behind_since.store(0, Ordering::Release);
        self.refused.store(0, Ordering::Release);
    }

    fn record_received(&self, end: Lsn, shipped: Option<Lsn>) {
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

    /// The replay position that the standby has last reported. `None` while it does not stream.
    pub(crate) fn replayed(&self) -> Option<Lsn> {
        self.streamer.lock().as_ref().map(|(_, feed)| feed.replayed())
    }

    /// See [`crate::agent::host::StandbyTunnel::watch_replay`].
    pub(crate) fn watch_replay(&self, term: Epoch) -> Option<watch::Receiver<Lsn>> {
        let streamer = self.streamer.lock();
        streamer.as_ref().filter(|_| self.streaming() == Some(term)).map(|(_, feed)| feed.watch())
    }

    pub(crate) fn unwatch_replay(&self) {
        if let Some((_, feed)) = self.streamer.lock().as_ref().filter(|(_, feed)| feed.is_watched()) {
            feed.close();
            self.streaming.send_modify(|_| {});
        }
    }

    fn began_streaming(&self, stream: u64, epoch: Epoch, feed: &Arc<ReplayFeed>) {
        let mut streamer = self.streamer.lock();
        // Before this stream's first WAL is forwarded, which may be for a learner (safety:stable-secondary-reads).
        streamer.replace((stream, feed.clone())).inspect(|(_, former)| former.close());
        self.streaming.send_replace(Some(epoch));
    }

    fn ended_streaming(&self, stream: u64) {
        let mut streamer = self.streamer.lock();
        if let Some((_, feed)) = streamer.take_if(|(current, _)| *current == stream) {
            feed.close();
            self.streaming.send_replace(None);
        }
    }
}

/// A connection that waits.
pub struct HeldConnection(Arc<StandbyStatus>);

impl Drop for HeldConnection {
    fn drop(&mut self) {
        self.0.held.fetch_sub(1, Ordering::AcqRel);
        super::telemetry::held().decrement(1.0);
    }
}

/// Records the events of one relay.
pub struct StatusWriter {
    status: Arc<StandbyStatus>,
    stream: u64,
    epoch: Epoch,
    purpose: TunnelPurpose,
    streaming: bool,
    is_mid_message: bool,
    feed: Arc<ReplayFeed>,
}

impl StatusWriter {
    /// `stream` is unique among the standby's streams.
    pub fn new(
        status: Arc<StandbyStatus>,
        stream: u64,
        epoch: Epoch,
        purpose: TunnelPurpose,
    ) -> StatusWriter {
        StatusWriter {
            status,
            stream,
            epoch,
            purpose,
            streaming: false,
            is_mid_message: false,
            feed: Arc::default(),
        }
    }

    fn stop(&mut self) {
        if std::mem::take(&mut self.streaming) {
            self.status.ended_streaming(self.stream);
        }
    }
}

impl RelayObserver for StatusWriter {
    fn on_event(&mut self, event: ReplicationEvent) {
        match (self.purpose, event) {
            (_, ReplicationEvent::CopyBothBegan) => {}
            (_, ReplicationEvent::CopyBothEnded) => self.stop(),
            (TunnelPurpose::Stream, ReplicationEvent::WalGone) => {
                self.status.refused.fetch_add(1, Ordering::AcqRel);
            }
            (TunnelPurpose::Stream, ReplicationEvent::Received { end, shipped }) => {
                self.status.record_received(end, shipped);
                if !self.streaming {
                    self.streaming = true;
                    self.status.began_streaming(self.stream, self.epoch, &self.feed);
                }
            }
            // Recorded before it is forwarded, so the primary never knows a higher position.
            (TunnelPurpose::Stream, ReplicationEvent::Flushed { flush }) => {
                self.status.flushed(flush);
                let mut of_term = self.status.of_term.lock();
                *of_term = of_term.max(Some((self.epoch.term(), flush)));
            }
            (TunnelPurpose::Copy | TunnelPurpose::Rewind, _) => {}
        }
    }

    fn read_from_primary(&mut self, bytes: usize) {
        if self.streaming {
            self.status.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        // On a slow link, one message takes seconds.
        if self.is_mid_message {
            self.status.last_heard.store(self.status.now(), Ordering::Release);
        }
    }

    fn set_mid_message(&mut self, is_mid_message: bool) {
        let is_mid_message = is_mid_message && self.streaming;
        if std::mem::replace(&mut self.is_mid_message, is_mid_message) != is_mid_message {
            self.status.is_mid_message.store(is_mid_message, Ordering::Release);
        }
    }

    fn filters_reports(&self) -> bool {
        self.purpose == TunnelPurpose::Stream
    }

    fn set_replayed(&mut self, replayed: Lsn) {
        self.feed.report(replayed);
    }

    fn may_pause_reports(&self) -> bool {
        self.filters_reports() && !self.feed.is_watched()
    }
}

impl Drop for StatusWriter {
    fn drop(&mut self) {
        // The standby owes no flush for a message that never arrived in full.
        if self.is_mid_message {
            self.status.shipped.store(0, Ordering::Release);
            self.status.behind_since.store(0, Ordering::Release);
            self.set_mid_message(false);
        }
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_owes_no_flush_for_half_a_message() {
        let status = Arc::new(StandbyStatus::default());
        let mut writer = StatusWriter::new(status.clone(), 0, Epoch::default(), TunnelPurpose::Stream);
        writer.on_event(ReplicationEvent::Received { end: Lsn(9), shipped: Some(Lsn(9)) });
        assert!(status.stalled_for().is_some());
        writer.set_mid_message(true);
        assert_eq!(status.stalled_for(), None);
        drop(writer);
        assert_eq!(status.stalled_for(), None);
    }

    #[test]
    fn streaming_begins_with_the_first_byte_heard_and_ends_with_the_stream() {
        let status = Arc::new(StandbyStatus::default());
        let mut clerk = StatusWriter::new(status.clone(), 1, Epoch::new(0, 2, 0), TunnelPurpose::Stream);
        clerk.on_event(ReplicationEvent::CopyBothBegan);
        assert_eq!((status.streaming(), status.last_heard()), (None, None));
        clerk.on_event(ReplicationEvent::Received { end: Lsn(10), shipped: None });
        clerk.on_event(ReplicationEvent::Flushed { flush: Lsn(7) });
        clerk.on_event(ReplicationEvent::Flushed { flush: Lsn(5) });
        assert_eq!(status.streaming(), Some(Epoch::new(0, 2, 0)));
        assert_eq!((status.acknowledged(), status.upstream_end()), (Lsn(7), Lsn(10)));
        assert!(status.last_heard().is_some());
        drop(clerk);
        assert_eq!(status.streaming(), None);
        status.rerouted();
        assert_eq!((status.acknowledged(), status.upstream_end()), (Lsn(7), Lsn(0)));
    }

    #[test]
    fn a_late_end_of_an_old_stream_does_not_end_the_new_one() {
        let status = Arc::new(StandbyStatus::default());
        let mut old = StatusWriter::new(status.clone(), 1, Epoch::new(0, 1, 0), TunnelPurpose::Stream);
        old.on_event(ReplicationEvent::Received { end: Lsn(1), shipped: None });
        let mut new = StatusWriter::new(status.clone(), 2, Epoch::new(0, 2, 0), TunnelPurpose::Stream);
        new.on_event(ReplicationEvent::Received { end: Lsn(1), shipped: None });
        drop(old);
        assert_eq!(status.streaming(), Some(Epoch::new(0, 2, 0)));
    }

    #[test]
    fn a_stalled_standby_is_detected_across_reconnects() {
        let status = Arc::new(StandbyStatus::default());
        let log = |shipped| ReplicationEvent::Received { end: Lsn(90), shipped: Some(Lsn(shipped)) };
        let stream =
            |number| StatusWriter::new(status.clone(), number, Epoch::new(0, 2, 0), TunnelPurpose::Stream);
        let mut clerk = stream(1);
        clerk.on_event(log(10));
        clerk.on_event(ReplicationEvent::Flushed { flush: Lsn(10) });
        assert_eq!(status.stalled_for(), None);
        clerk.on_event(ReplicationEvent::Received { end: Lsn(90), shipped: None });
        assert_eq!(status.stalled_for(), None, "held back by its primary");
        for number in 2..5 {
            clerk = stream(number);
            clerk.on_event(ReplicationEvent::Flushed { flush: Lsn(10) });
            clerk.on_event(log(20));
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(status.stalled_for() > Some(Duration::from_millis(14)));
        let before = Instant::now();
        clerk.on_event(log(30));
        clerk.on_event(ReplicationEvent::Flushed { flush: Lsn(20) });
        assert!(status.stalled_for() <= Some(before.elapsed()), "slow is not stuck");
        status.rerouted();
        assert_eq!(status.stalled_for(), None);
    }

    /// Errors of a previous primary must not get a replica rebuilt under the next.
    #[test]
    fn only_the_current_primary_can_report_wal_as_gone() {
        let status = Arc::new(StandbyStatus::default());
        let mut clerk = StatusWriter::new(status.clone(), 1, Epoch::new(0, 2, 0), TunnelPurpose::Stream);
        for _ in 0..REFUSALS {
            assert!(!status.is_wal_gone());
            clerk.on_event(ReplicationEvent::WalGone);
        }
        assert!(status.is_wal_gone());
        status.rerouted();
        assert!(!status.is_wal_gone());
    }

    /// An incomplete replica never counts (safety:only-voters-count).
    #[test]
    fn a_base_backup_acknowledges_nothing() {
        let status = Arc::new(StandbyStatus::default());
        let mut clerk = StatusWriter::new(status.clone(), 1, Epoch::new(0, 2, 0), TunnelPurpose::Copy);
        clerk.on_event(ReplicationEvent::Received { end: Lsn(10), shipped: None });
        clerk.on_event(ReplicationEvent::Flushed { flush: Lsn(7) });
        assert_eq!((status.streaming(), status.acknowledged()), (None, Lsn(0)));
    }
}
