//! Orders the WAL positions of replicas (safety:epoch-before-lsn) and detects divergence (safety:log-matching).

use crate::{Epoch, Lsn, Timeline};
use serde::{Deserialize, Serialize};

/// The highest epoch row in a replica's WAL, and the end of its valid WAL. The epoch is compared first,
/// because the extra WAL of an older term holds only commits that were never acknowledged
/// (safety:epoch-before-lsn).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    pub epoch: Epoch,
    pub lsn: Lsn,
    /// The timeline at the end of the WAL. Elections do not compare it.
    pub timeline: Timeline,
}

impl Position {
    /// The key by which candidates are compared.
    pub fn rank(&self) -> (Epoch, Lsn) {
        (self.epoch, self.lsn)
    }
}

/// One part of a database's history. From `start_lsn` on, the WAL was written on `timeline` by the primary
/// elected in `epoch`, including later terms in which it was re-elected without a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub epoch: Epoch,
    pub timeline: Timeline,
    /// Where this timeline forked from that of the previous entry. WAL beyond this point on the previous
    /// timeline is not in the history.
    pub start_lsn: Lsn,
    /// Distinguishes two promotions that chose the same timeline.
    pub uuid: uuid::Uuid,
}

/// How a replica's WAL relates to the database's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// It is a prefix: the replica may attach and stream.
    Prefix,
    /// It holds, or may hold, bytes that the history does not: it must never stream from the primary as it is.
    Divergent,
}

/// Compares a replica's position with the recorded history, oldest entry first.
///
/// The WAL is a prefix if it ends on the timeline of its epoch row's entry, at or before the next fork. WAL
/// that ends on another timeline either comes from a promotion that never passed its barrier, or stops in the
/// few records before the next epoch row. Timelines are not unique, so these cases look the same and both are
/// rebuilt. An empty history accepts every position.
pub fn relate(lineage: &[HistoryEntry], position: &Position) -> Relation {
    let term = position.epoch.term();
    let Some(own) = lineage.iter().rfind(|l| l.epoch.term() <= term) else {
        return if lineage.is_empty() { Relation::Prefix } else { Relation::Divergent };
    };
    if own.timeline != position.timeline {
        return Relation::Divergent;
    }
    match lineage.iter().find(|l| l.epoch.term() > term) {
        Some(next) if position.lsn > next.start_lsn => Relation::Divergent,
        _ => Relation::Prefix,
    }
}

/// Marks terms whose WAL is not in a history. PostgreSQL never uses timeline 0.
const NO_TIMELINE: Timeline = Timeline(0);

/// The history of a primary's WAL, including promotions that the map never recorded.
///
/// The map records only completed promotions; interrupted ones left their epoch rows in the WAL. Each row has
/// one writer and one position. So a WAL whose highest row is in `rows`, and which ends on that row's
/// timeline, agrees with the primary's up to the fork. A WAL with any other highest row diverges, whatever
/// its timeline. The result therefore has an entry for each row, and an entry that matches nothing for the
/// terms in between.
///
/// `rows` are the primary's epoch rows with their timelines, and `left` has the fork point of each older
/// timeline. The primary now writes in `term`, on `timeline`.
pub fn full_history(
    recorded: &[HistoryEntry],
    rows: &[(Epoch, Timeline)],
    left: &[(Timeline, Lsn)],
    term: Epoch,
    timeline: Timeline,
) -> Vec<HistoryEntry> {
    let mut history = recorded.to_vec();
    let known = recorded.last().map(|l| l.epoch.term());
    let mut rows: Vec<(Epoch, Timeline)> = rows
        .iter()
        .map(|(row, on)| (row.term(), *on))
        .filter(|(row, _)| Some(*row) > known && *row < term)
        .collect();
    rows.sort_unstable();
    if Some(term) > known {
        rows.push((term, timeline));
    }
    let end_of = |on: Timeline| match left.iter().find(|(t, _)| *t == on) {
        Some((_, end)) => *end,
        None if on == timeline => Lsn(u64::MAX),
        None => Lsn(0),
    };
    for (row, on) in rows {
        let start_lsn =
            history.iter().rfind(|l| l.timeline != NO_TIMELINE).map_or(Lsn(0), |l| end_of(l.timeline));
        let entry = |epoch, timeline| HistoryEntry { epoch, timeline, start_lsn, uuid: uuid::Uuid::nil() };
        if let Some(next) = history.last().map(|l| l.epoch.term().next_primary())
            && next < row
        {
            history.push(entry(next, NO_TIMELINE));
        }
        history.push(entry(row, on));
    }
    history
}

/// The point to which a divergent WAL can be rewound: the end of the history entry that it continued past.
///
/// There is none if the WAL ends on a different timeline from its epoch row. It then comes from a promotion
/// that never passed its barrier and may share its timeline number with a recorded one, in which case
/// pg_rewind wrongly finds nothing to do. The same holds if its timeline number recurs later in the history.
pub fn fork(lineage: &[HistoryEntry], position: &Position) -> Option<Lsn> {
    let term = position.epoch.term();
    let own = lineage.iter().rfind(|l| l.epoch.term() <= term)?;
    let mut later = lineage.iter().filter(|l| l.epoch.term() > term);
    let next = later.next()?;
    let again = next.timeline == own.timeline || later.any(|l| l.timeline == own.timeline);
    (own.timeline == position.timeline && !again && position.lsn > next.start_lsn).then_some(next.start_lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(primary: u64, timeline: u32, start: u64) -> HistoryEntry {
        HistoryEntry {
            epoch: Epoch::new(0, primary, 0),
            timeline: Timeline(timeline),
            start_lsn: Lsn(start),
            uuid: uuid::Uuid::from_u128(primary as u128),
        }
    }

    fn at(primary: u64, timeline: u32, lsn: u64) -> Position {
        Position { epoch: Epoch::new(0, primary, 0), lsn: Lsn(lsn), timeline: Timeline(timeline) }
    }

    #[test]
    fn a_log_that_passed_the_fork_is_divergent() {
        let history = [entry(1, 1, 0), entry(3, 2, 100), entry(5, 3, 200)];
        assert_eq!(relate(&history, &at(1, 1, 100)), Relation::Prefix);
        assert_eq!(relate(&history, &at(1, 1, 101)), Relation::Divergent);
        assert_eq!(relate(&history, &at(3, 2, 150)), Relation::Prefix);
        assert_eq!(relate(&history, &at(3, 2, 201)), Relation::Divergent);
        assert_eq!(relate(&history, &at(5, 3, 9000)), Relation::Prefix);
    }

    #[test]
    fn a_reelected_incumbent_starts_no_new_entry() {
        let history = [entry(1, 1, 0), entry(3, 2, 100)];
        assert_eq!(relate(&history, &at(2, 1, 100)), Relation::Prefix);
        assert_eq!(relate(&history, &at(2, 1, 101)), Relation::Divergent);
        assert_eq!(relate(&history, &at(4, 2, 500)), Relation::Prefix);
    }

    /// Two promotions chose timeline 2; the one of epoch 2 never passed its barrier.
    #[test]
    fn the_same_timeline_twice_is_told_apart_by_the_epoch_row() {
        let history = [entry(1, 1, 0), entry(3, 2, 100)];
        assert_eq!(relate(&history, &at(2, 2, 90)), Relation::Divergent);
        assert_eq!(relate(&history, &at(1, 2, 90)), Relation::Divergent);
    }

    /// Different primaries created timeline 3 in terms 3 and 5. The WAL of term 6 contains the first.
    #[test]
    fn epoch_rows_distinguish_unrecorded_promotions() {
        let recorded = [entry(1, 1, 0), entry(2, 2, 100)];
        let term = |primary| Epoch::new(0, primary, 0);
        let rows =
            [(term(1), Timeline(1)), (term(2), Timeline(2)), (term(3), Timeline(3)), (term(4), Timeline(3))];
        let left = [(Timeline(1), Lsn(100)), (Timeline(2), Lsn(200)), (Timeline(3), Lsn(300))];
        let history = full_history(&recorded, &rows, &left, term(6), Timeline(4));
        assert_eq!(relate(&recorded, &at(3, 3, 250)), Relation::Divergent, "the record does not know");
        for prefix in [at(2, 2, 200), at(3, 3, 250), at(4, 3, 300), at(6, 4, 9000)] {
            assert_eq!(relate(&history, &prefix), Relation::Prefix, "{prefix:?}");
        }
        // Past the fork (twice), before the epoch row, and with the row of another primary (twice).
        for other in [at(2, 2, 201), at(4, 3, 301), at(2, 3, 250), at(5, 3, 250), at(5, 4, 350)] {
            assert_eq!(relate(&history, &other), Relation::Divergent, "{other:?}");
        }
    }

    /// The primary of terms 3 and 5 is the same. Another one led term 4 with the same timeline number.
    #[test]
    fn the_wal_of_an_intervening_primary_is_divergent() {
        let recorded = [entry(1, 1, 0)];
        let rows = [(Epoch::new(0, 1, 0), Timeline(1)), (Epoch::new(0, 3, 0), Timeline(2))];
        let history =
            full_history(&recorded, &rows, &[(Timeline(1), Lsn(100))], Epoch::new(0, 5, 0), Timeline(2));
        assert_eq!(relate(&history, &at(3, 2, 150)), Relation::Prefix);
        assert_eq!(relate(&history, &at(4, 2, 150)), Relation::Divergent);
        assert_eq!(relate(&history, &at(1, 1, 100)), Relation::Prefix);
        assert_eq!(relate(&history, &at(1, 1, 101)), Relation::Divergent);
    }

    #[test]
    fn only_a_log_that_went_on_past_a_recorded_end_can_be_rewound() {
        let history = [entry(1, 1, 0), entry(3, 2, 100), entry(5, 3, 200)];
        assert_eq!(fork(&history, &at(1, 1, 150)), Some(Lsn(100)));
        assert_eq!(fork(&history, &at(2, 1, 150)), Some(Lsn(100)), "its incumbent was re-elected");
        assert_eq!(fork(&history, &at(3, 2, 201)), Some(Lsn(200)));
        assert_eq!(fork(&history, &at(3, 2, 200)), None, "a prefix");
        assert_eq!(fork(&history, &at(1, 2, 150)), None, "the same number, another promotion");
        assert_eq!(fork(&history, &at(1, 4, 150)), None, "a promotion that was never recorded");
        assert_eq!(fork(&history, &at(5, 3, 9000)), None, "the present");
        assert_eq!(fork(&[], &at(1, 1, 150)), None);
        let twice = [entry(1, 1, 0), entry(3, 1, 100)];
        assert_eq!(fork(&twice, &at(1, 1, 150)), None, "pg_rewind would find nothing to do");
    }

    #[test]
    fn a_short_log_of_a_newer_epoch_beats_a_long_one_of_an_older() {
        assert!(at(2, 1, 10).rank() > at(1, 1, 1000).rank());
    }
}
