//! Delays a learner's WAL until a write quorum has it.
//!
//! A walsender sends flushed WAL to all standbys at once. If the primary is lost, a learner that is ahead of
//! every voter diverges from the next primary and must be rewound or rebuilt, just when replicas are scarce.
//!
//! Safety does not depend on this, because learners never count (safety:only-voters-count). So the delay is
//! skipped where it could block progress. A base backup needs its WAL to finish. And when too few voters
//! stream, or they acknowledge nothing for [`LIMIT`], the learner is needed to replace them. The first WAL of
//! a stream is never delayed, because a learner can become a voter only after its stream's first message.

use quorate_model::Lsn;
use std::time::Duration;
use tokio::time::Instant;

/// How long the voters may stall before WAL is released.
pub const LIMIT: Duration = Duration::from_secs(5);
/// The same for a voter that lags, which is fed like a learner. Commits wait for it meanwhile.
pub const VOTER_LIMIT: Duration = Duration::from_millis(200);

/// The polling interval. Acknowledgements do not wake a learner's stream, because they are on the commit
/// path.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The delay of one stream.
#[derive(Debug, Default)]
pub struct LearnerDelay {
    /// The quorum's position, and since when WAL has waited for it to advance.
    stuck: Option<(Lsn, Instant)>,
}

impl LearnerDelay {
    /// When to check again for WAL that ends at `end`. `None` if it may be sent.
    pub fn until(&mut self, end: Lsn, quorum: Option<Lsn>, limit: Duration, now: Instant) -> Option<Instant> {
        let Some(quorum) = quorum.filter(|quorum| *quorum < end) else {
            self.stuck = None;
            return None;
        };
        let since = match self.stuck {
            Some((at, since)) if at == quorum => since,
            _ => now,
        };
        self.stuck = Some((quorum, since));
        (now < since + limit).then(|| now + POLL_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_waits_for_the_quorum_and_not_for_one_that_is_stuck() {
        let (mut hold, now) = (LearnerDelay::default(), Instant::now());
        assert_eq!(hold.until(Lsn(10), Some(Lsn(10)), LIMIT, now), None, "the quorum has it");
        assert_eq!(hold.until(Lsn(11), Some(Lsn(10)), LIMIT, now), Some(now + POLL_INTERVAL));
        let later = now + LIMIT - POLL_INTERVAL;
        assert_eq!(hold.until(Lsn(12), Some(Lsn(10)), LIMIT, later), Some(later + POLL_INTERVAL));
        assert_eq!(
            hold.until(Lsn(12), Some(Lsn(11)), LIMIT, later),
            Some(later + POLL_INTERVAL),
            "it goes on"
        );
        let stuck = later + LIMIT;
        assert_eq!(hold.until(Lsn(12), Some(Lsn(11)), LIMIT, stuck), None);
        assert_eq!(hold.until(Lsn(13), Some(Lsn(11)), LIMIT, stuck), None, "and is still stuck");
        assert_eq!(
            hold.until(Lsn(13), Some(Lsn(12)), LIMIT, stuck),
            Some(stuck + POLL_INTERVAL),
            "and goes on again"
        );
        assert_eq!(hold.until(Lsn(13), None, LIMIT, stuck), None, "too few voters stream");
    }
}
