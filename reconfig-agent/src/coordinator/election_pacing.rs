//! Decides when a database's election may begin. Pure.
//!
//! An election costs flushes and processor time. If late answers caused it, more elections make more answers late.

use quorate_model::DatabaseId;
use quorate_tasks::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Elections that run at once, for each node of the cluster.
const AT_ONCE_PER_NODE: usize = 8;
/// An election that takes longer waits for a replica, and leaves its place to another.
const PLACE_MS: u64 = 5_000;
/// Databases without clients wait at most this long for those with clients.
const HEAD_START_MS: u64 = 3_000;
/// Elections in a row that begin without a pause.
const FREE_ELECTIONS: u32 = 3;
const LONGEST_PAUSE_MS: u64 = 8_000;
const ELECTION_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(250), Duration::from_millis(LONGEST_PAUSE_MS));
/// The series ends after this long without an election.
const CALM_MS: u64 = 2 * LONGEST_PAUSE_MS;

#[derive(Default)]
pub struct ElectionPacing {
    /// When each running election began.
    running: BTreeMap<DatabaseId, u64>,
    /// The running elections of databases with clients, and since when there have been any.
    urgent: BTreeSet<DatabaseId>,
    urgent_since_ms: u64,
    /// Elections in a row that gave the database no new primary, and when the last one began.
    series: BTreeMap<DatabaseId, (u32, u64)>,
}

impl ElectionPacing {
    /// Call this before a round of [`ElectionPacing::admit`].
    pub fn expire(&mut self, now_ms: u64) {
        self.running.retain(|_, began| now_ms < *began + PLACE_MS);
        self.urgent.retain(|database| self.running.contains_key(database));
        self.series.retain(|_, (_, began)| now_ms < *began + CALM_MS);
    }

    /// Whether the election begins now. Otherwise it is asked for again while its cause lasts.
    pub fn admit(&mut self, database: DatabaseId, has_clients: bool, nodes: usize, now_ms: u64) -> bool {
        let (count, began) = self.series.get(&database).copied().unwrap_or_default();
        let pause = count
            .checked_sub(FREE_ELECTIONS)
            .map_or(0, |extra| ELECTION_BACKOFF.delay_after(extra + 1).as_millis() as u64);
        let has_turn =
            has_clients || self.urgent.is_empty() || now_ms >= self.urgent_since_ms + HEAD_START_MS;
        let has_place =
            self.running.contains_key(&database) || has_turn && self.running.len() < AT_ONCE_PER_NODE * nodes;
        let is_admitted = has_place && now_ms >= began + pause;
        if is_admitted {
            if self.urgent.is_empty() {
                self.urgent_since_ms = now_ms;
            }
            self.urgent.extend(has_clients.then_some(database));
            self.running.insert(database, now_ms);
            self.series.insert(database, (count + 1, now_ms));
        }
        is_admitted
    }

    /// The database serves again.
    pub fn end(&mut self, database: DatabaseId, has_new_primary: bool) {
        self.running.remove(&database);
        if has_new_primary {
            self.series.remove(&database);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_in_vain_back_off_and_failovers_do_not() {
        let admitted = |has_new_primary| {
            let mut pacing = ElectionPacing::default();
            let attempt = |now_ms: &u64| {
                pacing.expire(*now_ms);
                let is_admitted = pacing.admit(DatabaseId(1), true, 3, *now_ms);
                pacing.end(DatabaseId(1), has_new_primary);
                is_admitted
            };
            Vec::from_iter((0..25_000).step_by(50).filter(attempt))
        };
        assert_eq!(admitted(false), [0, 50, 100, 350, 850, 1_850, 3_850, 7_850, 15_850, 23_850]);
        assert_eq!(admitted(true).len(), 500);
    }

    #[test]
    fn their_number_is_bounded_and_stuck_ones_make_room() {
        let mut pacing = ElectionPacing::default();
        assert_eq!((0..100).filter(|id| pacing.admit(DatabaseId(*id), true, 3, 0)).count(), 24);
        pacing.end(DatabaseId(0), true);
        assert_eq!([50, 51].map(|id| pacing.admit(DatabaseId(id), true, 3, 1)), [true, false]);
        pacing.expire(PLACE_MS);
        assert!(pacing.admit(DatabaseId(51), true, 3, PLACE_MS));
    }

    #[test]
    fn a_database_without_clients_waits_for_the_others_but_not_for_a_stuck_one() {
        for (ends, admitted_ms) in [(true, 1), (false, HEAD_START_MS)] {
            let mut pacing = ElectionPacing::default();
            assert!(pacing.admit(DatabaseId(1), true, 3, 0));
            assert!(!pacing.admit(DatabaseId(2), false, 3, admitted_ms - 1));
            if ends {
                pacing.end(DatabaseId(1), true);
            }
            pacing.expire(admitted_ms);
            assert!(pacing.admit(DatabaseId(2), false, 3, admitted_ms));
        }
    }
}
