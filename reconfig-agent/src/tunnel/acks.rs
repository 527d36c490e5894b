//! Tracks the acknowledgements of each standby at the primary's end.

use super::batched_feed::{BatchedFeed, FastestVoter};
use super::learner_delay::{self, LearnerDelay};
use super::parser::ReplicationEvent;
use super::relay::RelayObserver;
use parking_lot::Mutex;
use quorate_model::{Lsn, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::Notify;
use tokio::time::Instant;

/// What a replica acknowledged to its primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flush {
    /// Highest flush position handed to the primary's instance.
    pub lsn: Lsn,
    /// It is connected and in copy-both mode.
    pub streaming: bool,
}

/// One standby in one term. Every commit updates it, so it uses only atomics and notifies only if there are
/// waiters.
pub struct StandbyAcks {
    replica: ReplicaId,
    fastest: Arc<FastestVoter>,
    quorum: Weak<Quorum>,
    read_index: Arc<HighestFlush>,
    /// Whether it is one of several voters of which a commit needs only one.
    takes_turns: AtomicBool,
    flushed: AtomicU64,
    streams: AtomicU32,
    waiters: AtomicU32,
    retired: AtomicBool,
    changed: Notify,
}

impl StandbyAcks {
    pub fn new(
        replica: ReplicaId,
        fastest: Arc<FastestVoter>,
        quorum: &Arc<Quorum>,
        takes_turns: bool,
    ) -> StandbyAcks {
        StandbyAcks {
            replica,
            fastest,
            quorum: Arc::downgrade(quorum),
            read_index: quorum.highest_flush.clone(),
            takes_turns: AtomicBool::new(takes_turns),
            flushed: AtomicU64::default(),
            streams: AtomicU32::default(),
            waiters: AtomicU32::default(),
            retired: AtomicBool::default(),
            changed: Notify::default(),
        }
    }

    pub fn set_batched(&self, takes_turns: bool) {
        self.takes_turns.store(takes_turns, Ordering::Relaxed);
        if !takes_turns {
            self.fastest.gone(self.replica);
        }
    }

    fn takes_turns(&self) -> bool {
        self.takes_turns.load(Ordering::Relaxed)
    }

    /// Whether its WAL may be batched, because another voter is the fastest.
    fn may_wait(&self) -> bool {
        self.takes_turns() && self.fastest.is_another(self.replica)
    }

    pub fn flush(&self) -> Flush {
        Flush {
            lsn: Lsn(self.flushed.load(Ordering::SeqCst)),
            streaming: self.streams.load(Ordering::SeqCst) > 0,
        }
    }

    /// Fails all waits, because the term has ended or the replica was removed.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Waits until `lsn` is acknowledged; false when the standby was retired first.
    pub async fn reached(&self, lsn: Lsn) -> bool {
        // SeqCst: either the writer sees this waiter, or this waiter sees what was written.
        self.waiters.fetch_add(1, Ordering::SeqCst);
        let _waiter = Waiter(&self.waiters);
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.retired.load(Ordering::SeqCst) {
                return false;
            }
            if self.flushed.load(Ordering::SeqCst) >= lsn.0 {
                return true;
            }
            changed.await;
        }
    }

    fn record(&self, flush: Lsn) {
        if self.takes_turns() {
            self.fastest.acknowledged(self.replica, flush, Instant::now());
        }
        self.flushed.fetch_max(flush.0, Ordering::SeqCst);
        if self.waiters.load(Ordering::SeqCst) > 0 {
            self.changed.notify_waiters();
        }
    }
}

struct Waiter<'a>(&'a AtomicU32);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The highest flush position that any standby has reported in a term, including standbys that have left.
#[derive(Default)]
struct HighestFlush(AtomicU64);

impl HighestFlush {
    /// Called before PostgreSQL gets the report. Otherwise a client could learn of its commit, and ask for a read index,
    /// before this has it (safety:fresh-secondary-reads).
    fn raise(self: &Arc<Self>, flush: Lsn) {
        if crate::controls::is_off("early-index") {
            return self.raise_late(flush);
        }
        self.0.fetch_max(flush.0, Ordering::SeqCst);
    }

    /// Acts like a thread that loses its CPU between forwarding a report and recording it.
    fn raise_late(self: &Arc<Self>, flush: Lsn) {
        let highest = self.clone();
        quorate_tasks::spawn_once("tunnel.record_late", async move {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            highest.0.fetch_max(flush.0, Ordering::SeqCst);
        });
    }
}

/// Finds how much WAL is on a write quorum, for one database and term.
#[derive(Default)]
pub struct Quorum {
    voters: Mutex<Voters>,
    highest_flush: Arc<HighestFlush>,
}

#[derive(Default)]
struct Voters {
    k: usize,
    voters: BTreeMap<ReplicaId, Arc<StandbyAcks>>,
    /// Further voters, which are fed after these.
    lagging: BTreeSet<ReplicaId>,
}

impl Quorum {
    pub fn set(&self, k: usize, voters: BTreeMap<ReplicaId, Arc<StandbyAcks>>, lagging: BTreeSet<ReplicaId>) {
        *self.voters.lock() = Voters { k, voters, lagging };
    }

    pub fn highest_flush(&self) -> Lsn {
        Lsn(self.highest_flush.0.load(Ordering::SeqCst))
    }

    fn counts(&self, replica: ReplicaId) -> bool {
        self.voters.lock().voters.contains_key(&replica)
    }

    /// The position that `k` streaming voters have acknowledged. `None` if fewer stream or no voters are
    /// known.
    fn position(&self) -> Option<Lsn> {
        let voters = self.voters.lock();
        let streaming = voters.voters.values().map(|v| v.flush()).filter(|flush| flush.streaming);
        kth(voters.k, streaming.map(|flush| flush.lsn).collect())
    }
}

/// The `k`th highest; none where there are fewer, or `k` is zero.
fn kth(k: usize, mut flushed: Vec<Lsn>) -> Option<Lsn> {
    flushed.sort_unstable_by(|a, b| b.cmp(a));
    flushed.get(k.checked_sub(1)?).copied()
}

/// Records the acknowledgements that one relay forwards. A base backup has no standby and acknowledges
/// nothing (safety:only-voters-count).
pub struct AckObserver {
    standby: Option<Arc<StandbyAcks>>,
    /// A flush position that was read but not yet forwarded.
    pending: Option<Lsn>,
    streaming: bool,
    batching: BatchedFeed,
    /// The end of the WAL received from the primary on the current timeline.
    shipped: Option<Lsn>,
    /// Whether the first read with such WAL has been forwarded.
    is_fed: bool,
    learner_delay: LearnerDelay,
}

impl AckObserver {
    pub fn new(standby: Option<Arc<StandbyAcks>>) -> AckObserver {
        AckObserver {
            standby,
            pending: None,
            streaming: false,
            batching: BatchedFeed::default(),
            shipped: None,
            is_fed: false,
            learner_delay: LearnerDelay::default(),
        }
    }

    fn set_streaming(&mut self, streaming: bool) {
        let Some(standby) = &self.standby else { return };
        match (self.streaming, streaming) {
            (false, true) => drop(standby.streams.fetch_add(1, Ordering::SeqCst)),
            (true, false) => {
                standby.streams.fetch_sub(1, Ordering::SeqCst);
                standby.fastest.gone(standby.replica);
            }
            _ => {}
        }
        self.streaming = streaming;
    }
}

impl RelayObserver for AckObserver {
    fn on_event(&mut self, event: ReplicationEvent) {
        match event {
            ReplicationEvent::CopyBothBegan => self.set_streaming(true),
            ReplicationEvent::CopyBothEnded => {
                self.set_streaming(false);
                self.shipped = None;
            }
            ReplicationEvent::WalGone => {}
            ReplicationEvent::Flushed { flush } => {
                self.standby.as_ref().inspect(|standby| standby.read_index.raise(flush));
                self.pending = Some(flush);
            }
            ReplicationEvent::Received { end, shipped } => {
                self.shipped = shipped.or(self.shipped);
                if let Some(standby) = self.standby.as_ref().filter(|s| s.takes_turns()) {
                    standby.fastest.fed(standby.replica, end, Instant::now());
                }
            }
        }
    }

    fn asks_for_keepalive(&self) -> bool {
        self.standby.is_some()
    }

    fn confirms_copy_done(&self) -> bool {
        self.standby.is_some()
    }

    fn waits_until(&self) -> Option<Instant> {
        let standby = self.standby.as_ref().filter(|standby| self.streaming && standby.may_wait())?;
        self.batching.until(&standby.fastest, Instant::now())
    }

    fn holds_until(&mut self) -> Option<Instant> {
        let standby = self.standby.as_ref()?;
        let shipped = self.shipped.filter(|_| self.is_fed)?;
        // Only voters are batched, so the quorum's lock can be skipped.
        if standby.takes_turns() {
            return None;
        }
        let quorum = standby.quorum.upgrade().filter(|quorum| !quorum.counts(standby.replica))?;
        let is_voter = quorum.voters.lock().lagging.contains(&standby.replica);
        let limit = if is_voter { learner_delay::VOTER_LIMIT } else { learner_delay::LIMIT };
        self.learner_delay.until(shipped, quorum.position(), limit, Instant::now())
    }

    fn read_from_primary(&mut self, bytes: usize) {
        self.is_fed = self.shipped.is_some();
        if self.streaming && self.standby.as_ref().is_some_and(|s| s.takes_turns()) {
            self.batching.fed(bytes, Instant::now());
        }
    }

    fn delivered_to_primary(&mut self) {
        if let (Some(standby), Some(flush)) = (&self.standby, self.pending.take()) {
            standby.record(flush);
        }
    }
}

impl Drop for AckObserver {
    fn drop(&mut self) {
        self.set_streaming(false);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[test]
    fn a_quorum_is_what_enough_voters_have() {
        let flushed = || vec![Lsn(10), Lsn(30), Lsn(20)];
        assert_eq!(kth(1, flushed()), Some(Lsn(30)));
        assert_eq!(kth(2, flushed()), Some(Lsn(20)));
        assert_eq!(kth(4, flushed()), None, "fewer stream than a commit needs");
        assert_eq!(kth(0, flushed()), None, "nobody is known to vote");
    }

    #[tokio::test]
    async fn a_flush_counts_when_it_was_handed_on_and_wakes_who_waits() {
        let standby = Arc::new(StandbyAcks::new(ReplicaId(2), Arc::default(), &Arc::default(), false));
        let waiting = tokio::spawn({
            let standby = standby.clone();
            async move { standby.reached(Lsn(10)).await }
        });
        let mut observer = AckObserver::new(Some(standby.clone()));
        observer.on_event(ReplicationEvent::CopyBothBegan);
        observer.on_event(ReplicationEvent::Flushed { flush: Lsn(12) });
        assert_eq!(standby.flush(), Flush { lsn: Lsn(0), streaming: true });
        observer.delivered_to_primary();
        assert_eq!(standby.flush().lsn, Lsn(12));
        assert!(timeout(Duration::from_secs(5), waiting).await.unwrap().unwrap());
        drop(observer);
        assert_eq!(standby.flush(), Flush { lsn: Lsn(12), streaming: false });
    }

    #[test]
    fn the_read_index_has_a_flush_before_it_is_forwarded_and_after_its_standby_has_left() {
        let quorum = Arc::default();
        let standby = Arc::new(StandbyAcks::new(ReplicaId(2), Arc::default(), &quorum, false));
        let mut observer = AckObserver::new(Some(standby));
        observer.on_event(ReplicationEvent::Flushed { flush: Lsn(12) });
        assert_eq!(quorum.highest_flush(), Lsn(12));
        drop(observer);
        assert_eq!(quorum.highest_flush(), Lsn(12));
    }

    /// Only a learner that is known to stream can replace the silent voter.
    #[test]
    fn the_first_wal_of_each_stream_reaches_a_learner_although_its_voter_is_silent() {
        let quorum = Arc::default();
        let standby = |id| Arc::new(StandbyAcks::new(ReplicaId(id), Arc::default(), &quorum, false));
        let mut voter = AckObserver::new(Some(standby(2)));
        quorum.set(1, [(ReplicaId(2), voter.standby.clone().unwrap())].into(), BTreeSet::new());
        voter.on_event(ReplicationEvent::CopyBothBegan);
        let mut learner = AckObserver::new(Some(standby(3)));
        for timeline in [1, 2] {
            learner.on_event(ReplicationEvent::CopyBothBegan);
            assert_eq!(learner.holds_until(), None, "the start of timeline {timeline}");
            learner.read_from_primary(8);
            let held = [10, 20].map(|end| {
                learner.on_event(ReplicationEvent::Received { end: Lsn(end), shipped: Some(Lsn(end)) });
                let is_held = learner.holds_until().is_some();
                learner.read_from_primary(10);
                is_held
            });
            assert_eq!(held, [false, true], "timeline {timeline}");
            learner.on_event(ReplicationEvent::CopyBothEnded);
        }
    }

    #[tokio::test]
    async fn a_retired_standby_is_not_waited_for() {
        let standby = StandbyAcks::new(ReplicaId(2), Arc::default(), &Arc::default(), false);
        standby.record(Lsn(100));
        standby.retire();
        assert!(!standby.reached(Lsn(1)).await, "a flush of a former term says nothing");
    }
}
