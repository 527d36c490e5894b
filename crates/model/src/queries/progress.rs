//! The progress of a copy, of replay or of a scrub, in words.

use crate::{CopyProgress, ReplicaDetails, ReplicaReport, Unit};

impl CopyProgress {
    /// At the rate so far.
    pub fn seconds_left(&self) -> Option<u64> {
        let left = u128::from(self.total_bytes.saturating_sub(self.done_bytes)) * u128::from(self.elapsed_ms);
        Some(left.checked_div(self.done_bytes.into())?.div_ceil(1_000) as u64)
    }

    fn describe(&self, verb: &str) -> String {
        let left =
            self.seconds_left().map(|seconds| Unit::Milliseconds.show(seconds.max(1).saturating_mul(1_000)));
        let left = left.map(|left| format!(", about {left} left")).unwrap_or_default();
        format!(
            "{} of {} {verb}{left}",
            Unit::Bytes.show(self.done_bytes),
            Unit::Bytes.show(self.total_bytes)
        )
    }
}

impl ReplicaReport {
    /// How far a copy is, or how far behind a standby, in words.
    pub fn progress(&self) -> Option<String> {
        let ReplicaDetails { replay_lag_bytes, replay_lag_ms, copy, .. } = self.details;
        let (bytes, time) = (Unit::Bytes.show(replay_lag_bytes), Unit::Milliseconds.show(replay_lag_ms));
        let lag = (replay_lag_ms >= 1_000).then(|| format!("{bytes} of WAL to replay, about {time}"));
        let scrub = self.details.scrub.map(|scrub| format!("scrub: {}", scrub.describe("read")));
        let queued = self.details.is_queued.then(|| "waiting in its node's work queue".to_owned());
        queued.or(copy.map(|copy| copy.describe("copied"))).or(lag).or(scrub)
    }
}
