//! Batches the WAL of standbys that no commit waits for.
//!
//! With two voters and `k = 1`, a commit waits for the first acknowledgement. Each piece of WAL for the other
//! voter still costs both nodes a read, a TLS record and a wake-up, and the standby a flush and two reports.
//! So the fastest voter gets WAL immediately, and the others at most once per [`BATCH_INTERVAL`].
//!
//! If the fastest voter fails, commits take [`LATE`] longer until another replaces it. Acknowledgements are
//! never delayed. Neither is WAL after an idle interval, nor large amounts of WAL, so replicas keep up under
//! any load. Failover is unaffected: it picks the most advanced replica of the fence set.

use super::buffer::BUFFER_BYTES;
use quorate_model::{Lsn, ReplicaId};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Batches are sent early when the fastest voter has not acknowledged for this long.
const LATE: Duration = Duration::from_millis(5);

/// After a larger read, WAL is arriving fast and the next read is not delayed.
const SMALL_BYTES: usize = BUFFER_BYTES / 2;

/// Consecutive wins that another voter needs to become the fastest. Equally fast voters would otherwise
/// alternate, and every change interrupts batching.
const OVERTAKES: u32 = 3;

/// The voter that acknowledges first, for one database and term. Only a hint: safety does not depend on it.
#[derive(Debug)]
pub struct FastestVoter {
    /// Its replica id, or 0 for none.
    first: AtomicU64,
    /// The end of the WAL sent to it.
    fed: AtomicU64,
    /// The position that it acknowledged.
    flushed: AtomicU64,
    /// Since when it has been behind, microseconds after `epoch`; 0: it is not.
    behind_since: AtomicU64,
    epoch: Instant,
    /// The position at which another voter last overtook it.
    overtaken: AtomicU64,
    overtakes: AtomicU32,
}

impl Default for FastestVoter {
    fn default() -> Self {
        let number = AtomicU64::default;
        let (first, fed, flushed, behind_since, overtaken) =
            (number(), number(), number(), number(), number());
        FastestVoter {
            first,
            fed,
            flushed,
            behind_since,
            epoch: Instant::now(),
            overtaken,
            overtakes: 0.into(),
        }
    }
}

impl FastestVoter {
    /// Records that a voter was sent WAL up to `end`.
    pub fn fed(&self, replica: ReplicaId, end: Lsn, now: Instant) {
        if self.first.load(Ordering::Relaxed) == replica.0 {
            self.fed.fetch_max(end.0, Ordering::Relaxed);
            let is_behind = end.0 > self.flushed.load(Ordering::Relaxed);
            if is_behind && self.behind_since.load(Ordering::Relaxed) == 0 {
                self.behind_since.store(self.micros(now), Ordering::Relaxed);
            }
        }
    }

    fn micros(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.epoch).as_micros()).unwrap_or(u64::MAX).max(1)
    }

    /// When the fastest voter counts as late, unless it acknowledges first.
    pub fn late_at(&self, now: Instant) -> Instant {
        match self.behind_since.load(Ordering::Relaxed) {
            // It could be late with WAL that arrives now.
            0 => now + LATE,
            since => self.epoch + Duration::from_micros(since) + LATE,
        }
    }

    /// Records an acknowledgement. Concurrent calls may miscount, which is acceptable for a hint.
    pub fn acknowledged(&self, by: ReplicaId, flush: Lsn, now: Instant) {
        let first = self.first.load(Ordering::Relaxed);
        if first == by.0 {
            self.flushed.fetch_max(flush.0, Ordering::Relaxed);
            let is_behind = flush.0 < self.fed.load(Ordering::Relaxed);
            self.behind_since.store(if is_behind { self.micros(now) } else { 0 }, Ordering::Relaxed);
        } else if first == 0 {
            self.begin(by, flush);
        } else if flush.0 <= self.flushed.load(Ordering::Relaxed) {
            self.overtakes.store(0, Ordering::Relaxed);
        } else if self.overtaken.fetch_max(flush.0, Ordering::Relaxed) < flush.0
            && self.overtakes.fetch_add(1, Ordering::Relaxed) + 1 >= OVERTAKES
        {
            self.begin(by, flush);
        }
    }

    fn begin(&self, replica: ReplicaId, flush: Lsn) {
        self.fed.store(flush.0, Ordering::Relaxed);
        self.flushed.store(flush.0, Ordering::Relaxed);
        self.behind_since.store(0, Ordering::Relaxed);
        self.overtakes.store(0, Ordering::Relaxed);
        self.first.store(replica.0, Ordering::Relaxed);
    }

    /// Called when a replica stops streaming or voting, so that no stream is delayed because of it.
    pub fn gone(&self, replica: ReplicaId) {
        let _ = self.first.compare_exchange(replica.0, 0, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Whether another replica is the fastest.
    pub fn is_another(&self, than: ReplicaId) -> bool {
        let first = self.first.load(Ordering::Relaxed);
        first != 0 && first != than.0
    }
}

/// The batching state of one stream.
#[derive(Debug, Default)]
pub struct BatchedFeed {
    /// The time of the last read, if that was small.
    last: Option<Instant>,
}

impl BatchedFeed {
    /// When the next batch is due. `None` if it is due now.
    pub fn until(&self, lead: &FastestVoter, now: Instant) -> Option<Instant> {
        let until = (self.last? + BATCH_INTERVAL).min(lead.late_at(now));
        (until > now).then_some(until)
    }

    pub fn fed(&mut self, bytes: usize, now: Instant) {
        self.last = (bytes < SMALL_BYTES).then_some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    const A: ReplicaId = ReplicaId(2);
    const B: ReplicaId = ReplicaId(3);

    #[test]
    fn the_fastest_voter_changes_after_repeated_overtakes_or_its_loss() {
        let (lead, now) = (FastestVoter::default(), Instant::now());
        assert!(!lead.is_another(A) && !lead.is_another(B), "nobody waits before anybody acknowledged");
        lead.acknowledged(A, Lsn(10), now);
        lead.acknowledged(B, Lsn(10), now);
        let leads = |one, other| lead.is_another(other) && !lead.is_another(one);
        assert!(leads(A, B));
        for lsn in [20, 20, 30] {
            lead.acknowledged(B, Lsn(lsn), now);
            assert!(leads(A, B), "overtaken twice, and told of one twice");
        }
        lead.acknowledged(A, Lsn(40), now);
        lead.acknowledged(B, Lsn(40), now);
        for lsn in [50, 60] {
            lead.acknowledged(B, Lsn(lsn), now);
            assert!(leads(A, B), "it begins anew after the first was first again");
        }
        lead.acknowledged(B, Lsn(70), now);
        assert!(leads(B, A));
        lead.gone(A);
        assert!(leads(B, A));
        lead.gone(B);
        assert!(!lead.is_another(A));
    }

    #[test]
    fn a_quiet_stream_and_a_fast_one_never_wait() {
        let (mut turns, lead, now) = (BatchedFeed::default(), FastestVoter::default(), Instant::now());
        assert_eq!(turns.until(&lead, now), None, "nothing was fed yet");
        turns.fed(100, now);
        assert!(turns.until(&lead, now).is_some());
        assert_eq!(turns.until(&lead, now + BATCH_INTERVAL), None);
        turns.fed(SMALL_BYTES, now);
        assert_eq!(turns.until(&lead, now), None, "much log");
    }

    #[test]
    fn batching_stops_when_the_fastest_voter_is_late() {
        let (mut turns, lead) = (BatchedFeed::default(), FastestVoter::default());
        // The state counts in whole microseconds.
        let begin = lead.epoch + Duration::from_millis(1);
        let at = |ms| begin + Duration::from_millis(ms);
        lead.acknowledged(A, Lsn(10), begin);
        turns.fed(100, begin);
        lead.fed(A, Lsn(20), begin);
        assert_eq!(turns.until(&lead, at(2)), Some(begin + LATE));
        lead.fed(A, Lsn(30), at(2));
        assert_eq!(turns.until(&lead, at(3)), Some(begin + LATE), "more log makes it no less late");
        assert_eq!(turns.until(&lead, begin + LATE), None);
        lead.acknowledged(A, Lsn(20), at(6));
        assert_eq!(turns.until(&lead, at(7)), Some(at(6) + LATE), "it goes on, and is behind still");
        lead.acknowledged(A, Lsn(30), at(8));
        assert_eq!(turns.until(&lead, at(12)), Some(at(12) + LATE));
        lead.fed(B, Lsn(40), at(12));
        assert_eq!(turns.until(&lead, at(13)), Some(at(13) + LATE), "that was another");
    }
}
