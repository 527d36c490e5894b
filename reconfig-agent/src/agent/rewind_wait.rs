//! Decides when a rewind has waited long enough for a candidate to become its source.
//!
//! The coordinator cannot give that rewind up, because the node may begin it at any time and quarantine erases the
//! floor. So the node stops trying first, and then asks for a rebuild (safety:repair-before-open).

use quorate_model::{Epoch, Position, ReplicaState};
use std::time::Duration;
use tokio::time::Instant;

const TRIES: u32 = 5;
/// The order that prepares the source may take this long, and a slow checkpoint must cause no rebuild.
const PATIENCE: Duration = Duration::from_secs(120);

/// The attempts in a row, within one epoch, that have found no source.
#[derive(Clone, Copy, Debug)]
pub struct RewindWait {
    epoch: Epoch,
    since: Instant,
    tries: u32,
}

impl RewindWait {
    pub fn after_failure(before: Option<RewindWait>, epoch: Epoch, now: Instant) -> RewindWait {
        match before {
            Some(wait) if wait.epoch == epoch => RewindWait { tries: wait.tries.saturating_add(1), ..wait },
            _ => RewindWait { epoch, since: now, tries: 1 },
        }
    }

    /// Only a replica whose WAL still ends at its floor gives up. The coordinator would delete the data of any other.
    pub fn is_over(self, state: ReplicaState, end: Option<Position>, now: Instant) -> bool {
        let is_at_floor = matches!(state, ReplicaState::Incomplete { floor } if end == Some(floor));
        is_at_floor && self.tries >= TRIES && now.duration_since(self.since) >= PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::Lsn;

    #[test]
    fn only_an_unchanged_replica_gives_up_after_lasting_failures_in_one_epoch() {
        let epoch = Epoch::new(0, 2, 0);
        let floor = Position::default();
        let state = ReplicaState::Incomplete { floor };
        let began = Instant::now();
        let late = began + PATIENCE;
        let mut wait = RewindWait::after_failure(None, epoch, began);
        for _ in 1..TRIES {
            assert!(!wait.is_over(state, Some(floor), late));
            wait = RewindWait::after_failure(Some(wait), epoch, late);
        }
        assert!(wait.is_over(state, Some(floor), late));
        assert!(!wait.is_over(state, Some(floor), began + PATIENCE / 2));
        assert!(!wait.is_over(state, Some(Position { lsn: Lsn(1), ..floor }), late));
        assert!(!wait.is_over(state, None, late));
        let next = RewindWait::after_failure(Some(wait), epoch.next_primary(), late);
        assert!(!next.is_over(state, Some(floor), late));
    }
}
