//! Whose turn it is to archive a database, and how far its archive is. Pure.
//!
//! The primary's roster decides. A standby's only remembers the last mark, for the slot and for its own promotion.

use quorate_model::backups::ArchiveId;
use quorate_model::{Lsn, ReplicaId, Timeline};
use quorate_tasks::Backoff;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Beyond the policy's interval, before another standby gets the log. It doubles while neither catches up, because
/// then the store is slow, and two would only share it.
const PATIENCE: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(300));
/// A job whose standby is silent for this long may be begun by another.
const CHORE_SILENCE_MS: u64 = 30_000;
/// For this long after a gap, every replica keeps what it has of it, so that the other standby can fill it.
const GAP_HOLD_MS: u64 = 60_000;
/// How often a database without commits is noted to be complete.
pub const QUIET_EVERY_MS: u64 = 60_000;
/// Beyond the policy's interval, before the lag is told.
const FAILING_AFTER_MS: u64 = 10_000;

/// An archive and the data-loss epoch that is written to it.
pub type BranchKey = (ArchiveId, u64);

/// The result of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveMark {
    pub timeline: Timeline,
    /// The store has the whole records before it.
    pub end: Lsn,
    pub keep_from: Lsn,
    /// The start of the last log that an archiver did not find.
    pub gap: Option<Lsn>,
    /// The store has what was acknowledged by then, by a primary's clock. 0 if that is unknown.
    pub until_ms: u64,
}

/// What a primary's node knows of its archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveStatus {
    pub archiver: Option<ReplicaId>,
    pub until_ms: Option<u64>,
    pub lag_ms: u64,
    pub trouble: Option<String>,
    /// A job and its progress.
    pub doing: Option<String>,
}

#[derive(Debug, Default)]
pub struct Assignments {
    branch: Option<BranchKey>,
    pub mark: Option<ArchiveMark>,
    /// The present timeline, and where it begins.
    fork: Option<(Timeline, Lsn)>,
    gap_since_ms: u64,
    /// How far this standby has come with log that the other one lacks.
    pub filling_from: Option<Lsn>,
    /// In a following region: the highest position that a copy has reported.
    pub best_copy: Option<Lsn>,
    holder: Option<ReplicaId>,
    handed_ms: u64,
    handovers: u32,
    /// A position that the archive lacks, and since when a quorum has it.
    waiting: Option<(Lsn, u64)>,
    job: Option<(ReplicaId, u64, String)>,
    pub trouble: Option<String>,
    /// A restore can prove the archive complete up to then. Somebody waits until it is `wanted_ms`.
    pub proved_ms: u64,
    pub wanted_ms: u64,
}

impl Assignments {
    /// Forgets what was known of another branch.
    pub fn follow(&mut self, branch: BranchKey) -> &mut Assignments {
        if self.branch != Some(branch) {
            *self = Assignments { branch: Some(branch), ..Assignments::default() };
        }
        self
    }

    /// For a replica that does not lead.
    pub fn resign(&mut self) {
        *self = Assignments {
            branch: self.branch,
            mark: self.mark,
            fork: self.fork,
            filling_from: self.filling_from,
            gap_since_ms: self.gap_since_ms,
            ..Default::default()
        };
    }

    /// A former primary's log may end within a record, and the next timeline then begins before that end.
    pub fn enter(&mut self, timeline: Timeline, start: Lsn) {
        if self.fork.is_none_or(|(known, _)| known < timeline) {
            (self.fork, self.best_copy) = (Some((timeline, start)), None);
            self.mark = self.mark.map(|mark| self.cut_at_fork(mark));
            self.waiting = self.waiting.map(|(goal, since_ms)| (goal.min(start), since_ms));
        }
    }

    fn cut_at_fork(&self, mark: ArchiveMark) -> ArchiveMark {
        let fork = self.fork.filter(|(timeline, _)| mark.timeline < *timeline);
        fork.map_or(mark, |(timeline, start)| ArchiveMark { timeline, end: mark.end.min(start), ..mark })
    }

    /// Marks arrive in any order.
    pub fn learn(&mut self, new: ArchiveMark, now_ms: u64) {
        let new = self.cut_at_fork(new);
        let known = self.mark.unwrap_or(new);
        if new.gap > self.mark.and_then(|mark| mark.gap) {
            self.gap_since_ms = now_ms;
        }
        let farther = if (new.timeline, new.end) >= (known.timeline, known.end) { new } else { known };
        // A round that ends with a whole segment is one of a backlog, which another standby would only send again.
        if new.end > known.end && new.end == new.keep_from {
            self.handed_ms = now_ms;
        }
        let mut mark = ArchiveMark {
            gap: new.gap.max(known.gap),
            until_ms: new.until_ms.max(known.until_ms),
            ..farther
        };
        if let Some((_, since_ms)) = self.waiting.take_if(|(goal, _)| *goal <= mark.end) {
            (mark.until_ms, self.handovers) = (mark.until_ms.max(since_ms), 0);
        }
        self.mark = Some(mark);
    }

    pub fn note_copy(&mut self, flushed: Option<Lsn>) {
        self.best_copy = self.best_copy.max(flushed);
    }

    /// At the primary: a quorum has the log up to `quorum_end` now.
    pub fn observe(&mut self, quorum_end: Lsn, now_ms: u64) {
        // It may have been promoted in the middle of that, and a primary sends no log.
        self.filling_from = None;
        match self.mark.as_mut().filter(|mark| mark.end >= quorum_end) {
            Some(mark) => mark.until_ms = now_ms,
            None => drop(self.waiting.get_or_insert((quorum_end, now_ms))),
        }
    }

    /// Whether `asker` has the assignment now. `follows` tells whether a replica is connected to the primary.
    pub fn assign(
        &mut self,
        asker: ReplicaId,
        follows: impl Fn(ReplicaId) -> bool,
        rpo_ms: u64,
        now_ms: u64,
    ) -> bool {
        let wanted = (self.wanted_ms > self.proved_ms).then_some(self.wanted_ms);
        let since_ms = self.waiting.map(|(_, since_ms)| since_ms).or(wanted);
        let patience_ms = PATIENCE.delay_after(self.handovers + 1).as_millis() as u64 + rpo_ms;
        let is_late =
            since_ms.is_some_and(|since_ms| now_ms.abs_diff(since_ms.max(self.handed_ms)) > patience_ms);
        if self.holder != Some(asker) && follows(asker) && (is_late || !self.holder.is_some_and(follows)) {
            (self.holder, self.handed_ms) = (Some(asker), now_ms);
            self.handovers += u32::from(is_late);
        }
        self.holder == Some(asker)
    }

    pub fn wants_proof_of_time(&self, now_ms: u64) -> bool {
        // Somewhat early, because an idle standby asks only that often. New log tells the time without another request.
        let is_quiet = self.waiting.is_none() && now_ms.abs_diff(self.proved_ms) > QUIET_EVERY_MS * 3 / 4;
        self.wanted_ms > self.proved_ms || self.proved_ms == 0 || is_quiet
    }

    /// `doing` is the asker's job, or the one that it offers to begin. Returns whether it is the database's only one.
    pub fn assign_chore(
        &mut self,
        asker: ReplicaId,
        doing: Option<String>,
        follows: impl Fn(ReplicaId) -> bool,
        now_ms: u64,
    ) -> bool {
        self.job.take_if(|(by, heard_ms, _)| {
            *by == asker || !follows(*by) || now_ms.abs_diff(*heard_ms) > CHORE_SILENCE_MS
        });
        let is_granted = self.job.is_none() && doing.is_some();
        self.job = self.job.take().or(doing.map(|doing| (asker, now_ms, doing)));
        is_granted
    }

    /// From where this replica must keep its log.
    pub fn keep_from(&self, now_ms: u64) -> Lsn {
        let gap = |mark: &ArchiveMark| mark.gap.filter(|_| now_ms.abs_diff(self.gap_since_ms) < GAP_HOLD_MS);
        let from = self.mark.map_or(Lsn(0), |mark| gap(&mark).unwrap_or(mark.keep_from));
        self.filling_from.map_or(from, |filling| filling.min(from))
    }

    /// While the database was closed nothing was acknowledged, so an old mark counts only beside a failure.
    fn lag_ms(&self, now_ms: u64) -> u64 {
        let Some((_, since_ms)) = self.waiting else { return 0 };
        let until_ms = self.mark.map(|mark| mark.until_ms).filter(|ms| *ms > 0 && self.trouble.is_some());
        now_ms.saturating_sub(until_ms.unwrap_or(since_ms))
    }

    /// `None` while it is neither clearly failing nor clearly well.
    pub fn is_failing(&self, rpo_ms: u64, now_ms: u64) -> Option<bool> {
        let is_well = self.trouble.is_none() && self.proved_ms > 0 && self.lag_ms(now_ms) <= rpo_ms;
        (self.lag_ms(now_ms) > rpo_ms + FAILING_AFTER_MS).then_some(true).or(is_well.then_some(false))
    }

    pub fn status(&self, now_ms: u64) -> ArchiveStatus {
        let job = self.job.as_ref().filter(|(_, heard_ms, _)| now_ms.abs_diff(*heard_ms) <= CHORE_SILENCE_MS);
        ArchiveStatus {
            archiver: self.holder,
            until_ms: self.mark.map(|mark| mark.until_ms).filter(|ms| *ms > 0),
            lag_ms: self.lag_ms(now_ms),
            trouble: self.trouble.clone(),
            doing: job.map(|(.., doing)| doing.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ReplicaId = ReplicaId(1);
    const B: ReplicaId = ReplicaId(2);

    fn mark(end: u64, gap: Option<u64>) -> ArchiveMark {
        ArchiveMark {
            timeline: Timeline(1),
            end: Lsn(end),
            keep_from: Lsn(end / 10 * 10),
            gap: gap.map(Lsn),
            until_ms: 0,
        }
    }

    #[test]
    fn the_duty_passes_on_only_from_a_standby_that_is_late_or_gone() {
        let mut roster = Assignments::default();
        let ask = |roster: &mut Assignments, asker, now_ms| roster.assign(asker, |_| true, 1_000, now_ms);
        assert!(ask(&mut roster, A, 0));
        roster.learn(mark(10, None), 0);
        // An hour without commits makes nobody late.
        roster.observe(Lsn(20), 3_600_000);
        assert!(!ask(&mut roster, B, 3_604_000) && ask(&mut roster, B, 3_604_001));
        assert!(!ask(&mut roster, A, 3_611_001) && ask(&mut roster, A, 3_611_002), "the patience doubles");
        assert_eq!(roster.is_failing(1_000, 3_611_002), Some(true));
        assert!(roster.assign(B, |replica| replica == B, 1_000, 3_611_003));
        assert!(!roster.assign(A, |_| false, 1_000, 9_000_000), "a replica that was dropped");
        roster.learn(mark(20, None), 3_612_000);
        assert_eq!(
            (roster.status(3_612_000).until_ms, roster.status(3_612_000).lag_ms),
            (Some(3_600_000), 0)
        );
    }

    #[test]
    fn a_backlog_that_shrinks_keeps_its_standby_and_needs_no_proof_of_time() {
        let mut roster = Assignments { proved_ms: 1, ..Assignments::default() };
        assert!(roster.assign(A, |_| true, 1_000, 0));
        roster.learn(mark(5, None), 0);
        roster.observe(Lsn(999), 0);
        for round in 1..30 {
            roster.learn(mark(round * 10, None), round * 3_000);
            assert!(!roster.assign(B, |_| true, 1_000, round * 3_000 + 2_999));
        }
        assert!(!roster.wants_proof_of_time(90_000));
        roster.learn(mark(999, None), 90_000);
        assert!(roster.wants_proof_of_time(90_000));
    }

    #[test]
    fn a_late_mark_takes_nothing_back_and_a_gap_holds_the_log_for_a_while() {
        let mut roster = Assignments::default();
        [mark(95, Some(30)), mark(42, None)].into_iter().for_each(|mark| roster.learn(mark, 1));
        roster.learn(mark(95, Some(30)), GAP_HOLD_MS);
        assert_eq!([GAP_HOLD_MS, GAP_HOLD_MS + 1].map(|now_ms| roster.keep_from(now_ms).0), [30, 90]);
        roster.filling_from = Some(Lsn(50));
        roster.resign();
        assert_eq!(roster.keep_from(GAP_HOLD_MS + 1), Lsn(50));
        roster.observe(Lsn(95), GAP_HOLD_MS + 1);
        assert_eq!(roster.keep_from(GAP_HOLD_MS + 1), Lsn(90), "it was promoted");
    }

    #[test]
    fn a_mark_behind_a_fork_does_not_count_for_the_next_timeline() {
        let mut roster = Assignments::default();
        roster.learn(mark(99, None), 0);
        roster.enter(Timeline(2), Lsn(92));
        roster.learn(mark(99, None), 1);
        roster.observe(Lsn(95), 2);
        assert_eq!(roster.mark.map(|mark| (mark.end, mark.until_ms)), Some((Lsn(92), 0)));
        roster.learn(ArchiveMark { timeline: Timeline(2), ..mark(95, None) }, 3);
        assert_eq!(roster.status(3).until_ms, Some(2));
    }

    #[test]
    fn a_database_has_one_chore_at_a_time() {
        let mut roster = Assignments::default();
        let mut offer = |asker, doing: Option<&str>, now_ms| {
            roster.assign_chore(asker, doing.map(Into::into), |_| true, now_ms)
        };
        assert!(
            offer(A, Some("base"), 0)
                && !offer(B, Some("base"), 1)
                && !offer(B, None, 2)
                && !offer(B, Some("x"), 3)
        );
        assert!(offer(B, Some("base"), CHORE_SILENCE_MS + 1) && !offer(B, None, CHORE_SILENCE_MS + 2));
        assert!(offer(A, Some("proof"), CHORE_SILENCE_MS + 3));
    }
}
