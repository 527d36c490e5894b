//! Wakes only a few databases at a time for work that nobody waits for. Pure.
//!
//! A lost node may have held a copy of thousands, and each takes memory until its turn for a rebuild has come.
//! This limits how many stay awake in the whole cluster, which no node's work queue knows.

use quorate_model::DatabaseId;
use std::collections::BTreeMap;

/// Work that takes longer may be stuck, and leaves its place to another.
const PLACE_MS: u64 = 600_000;

/// When each database was woken.
#[derive(Default)]
pub struct WakePacing(BTreeMap<DatabaseId, u64>);

impl WakePacing {
    pub fn admit(&mut self, database: DatabaseId, at_once: usize, now_ms: u64) -> bool {
        self.0.retain(|id, began_ms| *id != database && now_ms < *began_ms + PLACE_MS);
        let has_place = self.0.len() < at_once;
        self.0.extend(has_place.then_some((database, now_ms)));
        has_place
    }

    /// Releases the database's place.
    pub fn end(&mut self, database: DatabaseId) {
        self.0.remove(&database);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_free_when_its_work_ends_or_is_stuck() {
        let (mut pacing, [a, b, c]) = (WakePacing::default(), [1, 2, 3].map(DatabaseId));
        assert_eq!([a, a, b].map(|id| pacing.admit(id, 1, 0)), [true, true, false]);
        pacing.end(a);
        assert_eq!([b, c].map(|id| pacing.admit(id, 1, 0)), [true, false]);
        assert!(pacing.admit(c, 1, PLACE_MS));
    }
}
