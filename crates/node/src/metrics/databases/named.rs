//! Which databases have series of traffic under their own names. The others are added up. Pure.

use quorate_model::DatabaseId;
use quorate_proxy::{SessionCounts, Traffic, TrafficByDatabase};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The label of the sum.
pub const OTHER: &str = "_other";
const MAX_NAMED: usize = 1_000;
/// The busiest are chosen anew this rarely, because each change begins new series.
const RANKING_MS: u64 = 3_600_000;

#[derive(Default)]
pub struct NamedTraffic {
    named: BTreeSet<DatabaseId>,
    /// When they were chosen, and the totals then.
    ranked: (u64, TrafficByDatabase),
    /// The totals of the last scrape.
    seen: TrafficByDatabase,
    /// What databases did while they had no name. It never shrinks, which would look like a restart.
    other: Option<Traffic>,
}

impl NamedTraffic {
    /// A row for each named database, and one with `None` for all others once there are any.
    pub fn fold(
        &mut self,
        totals: TrafficByDatabase,
        sessions: &BTreeMap<DatabaseId, SessionCounts>,
        now_ms: u64,
    ) -> Vec<(Option<DatabaseId>, Traffic, SessionCounts)> {
        let since = |before: &TrafficByDatabase, id: &DatabaseId| {
            totals[id].since(&before.get(id).copied().unwrap_or_default())
        };
        let mut busiest = Vec::from_iter(totals.keys().copied());
        busiest.sort_by_cached_key(|id| Reverse(since(&self.ranked.1, id).transactions));
        if now_ms.abs_diff(self.ranked.0) >= RANKING_MS {
            (self.named, self.ranked) = (BTreeSet::new(), (now_ms, totals.clone()));
        }
        self.named.retain(|id| totals.contains_key(id));
        let (mut rows, mut other_sessions) = (Vec::new(), SessionCounts::default());
        for id in busiest {
            let counts = sessions.get(&id).copied().unwrap_or_default();
            if self.named.contains(&id) || self.named.len() < MAX_NAMED && self.named.insert(id) {
                rows.push((Some(id), totals[&id], counts));
            } else {
                self.other.get_or_insert_default().add(&since(&self.seen, &id));
                other_sessions.add(&counts);
            }
        }
        self.seen = totals;
        rows.extend(self.other.map(|other| (None, other, other_sessions)));
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_have_names_and_the_sum_of_the_others_only_grows() {
        let mut named = NamedTraffic::default();
        let mut scrape = |of_first: u64, now_ms| {
            let transactions = |id| if id == 1 { of_first } else { id };
            let of = |id| (DatabaseId(id), Traffic { transactions: transactions(id), ..Traffic::default() });
            let rows = named.fold((1..=1_002).map(of).collect(), &BTreeMap::new(), now_ms);
            assert_eq!(rows.len(), MAX_NAMED + 1);
            (rows.iter().any(|row| row.0 == Some(DatabaseId(1))), rows[MAX_NAMED].1.transactions)
        };
        assert_eq!(scrape(1, RANKING_MS), (false, 3));
        assert_eq!(scrape(5_000, RANKING_MS + 1), (false, 5_002));
        assert_eq!(scrape(6_000, 2 * RANKING_MS), (true, 5_002));
    }
}
