//! What a node remembers of the WAL that it sends to another region, and of that which it receives. Pure.

use crate::wire::{GeoLag, HeldWal};
use quorate_archive::timelines::Timelines;
use quorate_backup::CopyPosition;
use quorate_model::{Lsn, Timeline};
use std::collections::{BTreeMap, VecDeque};

/// A copy that has not asked for this long, while another has, is gone.
const SILENT_MS: u64 = 10_000;
/// A copy that has all that the owner told it this long ago counts as current. The owner answers each second.
const CURRENT_MS: u64 = 3_000;
/// Samples that wait for their WAL. Without the newest ones, the time that a copy is known to hold is only earlier.
const MAX_SAMPLES: usize = 1_024;

/// What an election among the copies has at least: it takes the first, or all the others.
pub fn second_best<T: Ord>(all: impl IntoIterator<Item = T>) -> Option<T> {
    let mut all = Vec::from_iter(all);
    all.sort();
    let best = all.pop();
    all.pop().or(best)
}

/// At the primary's node: what each copy has said, and when. Times are of this node's monotonic clock.
#[derive(Debug, Default)]
pub struct KnownCopies(BTreeMap<u64, (HeldWal, u64)>);

impl KnownCopies {
    pub fn note(&mut self, replica: u64, holds: Option<HeldWal>, at_ms: u64) {
        self.0
            .retain(|known, (_, heard_ms)| *known != replica && at_ms.saturating_sub(*heard_ms) < SILENT_MS);
        // A database has fewer, whatever the other region says.
        if self.0.len() < quorate_model::map::MAX_REPLICAS {
            self.0.extend(holds.map(|holds| (replica, (holds, at_ms))));
        }
    }

    pub fn count(&self, at_ms: u64) -> usize {
        self.0.values().filter(|(_, heard_ms)| at_ms.saturating_sub(*heard_ms) < SILENT_MS).count()
    }

    /// Whether one that still asks lacks WAL before `end`.
    pub fn lacks(&self, end: Lsn, at_ms: u64) -> bool {
        self.0
            .values()
            .any(|(holds, heard_ms)| at_ms.saturating_sub(*heard_ms) < SILENT_MS && holds.flushed < end)
    }

    pub fn held(&self) -> Option<HeldWal> {
        second_best(self.0.values().map(|(holds, _)| *holds))
    }

    /// `end` is how far a quorum has the WAL here.
    pub fn lag(&self, end: Lsn, unix_ms: u64) -> Option<GeoLag> {
        let held = self.held()?;
        match end.since(held.flushed) {
            0 => Some(GeoLag::default()),
            bytes => (held.whole_until_ms > 0)
                .then(|| GeoLag { bytes, ms: unix_ms.saturating_sub(held.whole_until_ms) }),
        }
    }
}

/// At a following replica's node.
#[derive(Debug)]
pub struct ReceivedWal {
    pub timelines: Timelines,
    /// A replica learns of a timeline only once it has all of the one before. A promotion here may choose the same number.
    pub revealed: Timeline,
    pub owner_end: Lsn,
    pub held: HeldWal,
    samples: VecDeque<HeldWal>,
    /// The owner's clock at its last answer, and this node's monotonic one.
    heard: Option<(u64, u64)>,
    pub trouble: Option<String>,
}

/// How a history that the owner or its archive tells relates to the known one.
#[derive(Debug, PartialEq, Eq)]
pub enum HistoryNews {
    Same,
    Longer,
    /// From a primary that has been replaced.
    Stale,
    Other,
}

impl Default for ReceivedWal {
    fn default() -> ReceivedWal {
        let (revealed, owner_end, held, samples, heard, trouble) = Default::default();
        ReceivedWal { timelines: Timelines::FIRST, revealed, owner_end, held, samples, heard, trouble }
    }
}

impl ReceivedWal {
    pub fn learn(&mut self, told: Timelines) -> HistoryNews {
        if told == self.timelines {
            return HistoryNews::Same;
        } else if self.timelines.continues(&told) {
            return HistoryNews::Stale;
        } else if !told.continues(&self.timelines) {
            return HistoryNews::Other;
        }
        // The former primary's WAL may have gone on beyond the fork.
        let fork = told.end_of(self.timelines.current()).unwrap_or_default();
        (self.owner_end, self.timelines) = (self.owner_end.min(fork), told);
        self.samples.retain(|sample| sample.flushed <= fork);
        HistoryNews::Longer
    }

    pub fn note_answer(&mut self, end: Lsn, owner_ms: u64, at_ms: u64) {
        (self.owner_end, self.heard) = (self.owner_end.max(end), Some((owner_ms, at_ms)));
    }

    pub fn note_sample(&mut self, sample: HeldWal) {
        if self.samples.back().is_some_and(|last| last.flushed == sample.flushed) {
            self.samples.pop_back();
        }
        if self.samples.len() < MAX_SAMPLES {
            self.samples.push_back(sample);
        }
        self.note_flush(self.held.flushed);
    }

    pub fn note_sample_reached(&mut self, whole_until_ms: u64) {
        self.held.whole_until_ms = self.held.whole_until_ms.max(whole_until_ms);
    }

    pub fn note_flush(&mut self, flushed: Lsn) {
        self.held.flushed = self.held.flushed.max(flushed);
        while let Some(reached) =
            self.samples.front().copied().filter(|next| next.flushed <= self.held.flushed)
        {
            self.note_sample_reached(reached.whole_until_ms);
            self.samples.pop_front();
        }
    }

    /// `None` until the replica has connected, which tells this node its timelines.
    pub fn position(&self) -> Option<CopyPosition> {
        let HeldWal { flushed, whole_until_ms } = self.held;
        let timeline = self.timelines.at(Lsn(flushed.0.checked_sub(1)?));
        (timeline <= self.revealed).then_some(CopyPosition { timeline, flushed, whole_until_ms })
    }

    /// While the owner is silent, it may commit at any moment.
    pub fn lag(&self, at_ms: u64, unix_ms: u64) -> Option<GeoLag> {
        let (bytes, ago_ms) = (
            self.owner_end.since(self.held.flushed),
            self.heard.map(|(_, heard)| at_ms.saturating_sub(heard)),
        );
        if bytes == 0 && ago_ms.is_some_and(|ago_ms| ago_ms < CURRENT_MS) {
            return Some(GeoLag::default());
        }
        let owner_ms =
            self.heard.zip(ago_ms).map_or(unix_ms, |((then_ms, _), ago_ms)| then_ms.saturating_add(ago_ms));
        (self.held.whole_until_ms > 0)
            .then(|| GeoLag { bytes, ms: owner_ms.saturating_sub(self.held.whole_until_ms) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(flushed: u64, whole_until_ms: u64) -> HeldWal {
        HeldWal { flushed: Lsn(flushed), whole_until_ms }
    }

    #[test]
    fn the_lag_is_that_of_the_second_copy_and_grows_while_all_are_silent() {
        let mut copies = KnownCopies::default();
        assert_eq!(copies.lag(Lsn(90), 5_000), None);
        for (replica, holds) in [(1, held(90, 4_900)), (2, held(80, 4_000)), (3, held(10, 100))] {
            copies.note(replica, Some(holds), 0);
        }
        assert_eq!(copies.lag(Lsn(90), 5_000), Some(GeoLag { ms: 1_000, bytes: 10 }));
        assert_eq!(
            (copies.lag(Lsn(99), 64_000), copies.count(59_000)),
            (Some(GeoLag { ms: 60_000, bytes: 19 }), 0)
        );
        copies.note(1, Some(held(99, 64_000)), 59_000);
        assert_eq!((copies.lag(Lsn(99), 65_000), copies.count(59_000)), (Some(GeoLag::default()), 1));
    }

    #[test]
    fn a_time_is_held_only_with_its_wal() {
        let mut received = ReceivedWal::default();
        received.note_answer(Lsn(50), 1_000, 0);
        [held(20, 900), held(50, 950), held(50, 1_000)]
            .into_iter()
            .for_each(|sample| received.note_sample(sample));
        received.note_flush(Lsn(49));
        assert_eq!((received.held, received.lag(10, 0)), (held(49, 900), Some(GeoLag { ms: 110, bytes: 1 })));
        received.note_flush(Lsn(50));
        assert_eq!((received.held, received.lag(10, 0)), (held(50, 1_000), Some(GeoLag::default())));
        assert_eq!(received.lag(7_000, 0), Some(GeoLag { ms: 7_000, bytes: 0 }));
    }

    #[test]
    fn only_a_longer_history_is_taken() {
        let history = |current, text: &str| Timelines::parse(Timeline(current), text.as_bytes()).unwrap();
        let mut received = ReceivedWal::default();
        received.note_sample(held(0x40, 7));
        assert_eq!(received.learn(history(3, "1\t0/30")), HistoryNews::Longer);
        assert_eq!(received.learn(Timelines::FIRST), HistoryNews::Stale);
        assert_eq!(received.learn(history(2, "1\t0/30")), HistoryNews::Other);
        received.note_flush(Lsn(0x50));
        assert_eq!((received.timelines.current(), received.held.whole_until_ms), (Timeline(3), 0));
    }
}
