//! When a base backup is due: by what a restore would take, because replay decides that. Pure.

use crate::catalogue::Catalogue;
use crate::names::{Moment, segment_start};
use chrono::TimeDelta;

/// Retention can delete nothing that is newer than the last base.
const AT_LEAST_EVERY: TimeDelta = TimeDelta::weeks(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BaseReason {
    /// The newest log cannot be restored: there was no base yet, or none since a gap.
    NoBase,
    LongReplay,
    Age,
}

/// `replay_limit_bytes` is the log that this database replays in the time that a restore may spend on it.
pub fn base_due(catalogue: &Catalogue, now: Moment, replay_limit_bytes: u64) -> Option<BaseReason> {
    // Without log, a base would be of no use.
    let run = catalogue.runs.last()?;
    // One whose log is still on its way counts.
    let is_usable = |start| segment_start(catalogue.segments, start) >= run.range.start;
    match catalogue.bases().rfind(|(base, _)| is_usable(base.start)) {
        None => Some(BaseReason::NoBase),
        Some((base, _)) if run.range.end.since(base.end) > replay_limit_bytes => Some(BaseReason::LongReplay),
        Some((base, _)) => (now - base.finished >= AT_LEAST_EVERY).then_some(BaseReason::Age),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{MadeArchive, MadeStep::*, second};

    #[test]
    fn a_base_follows_a_gap_long_replay_and_age() {
        for (steps, now, due) in [
            (&[][..], 0, None),
            (&[Write(9)], 10, Some(BaseReason::NoBase)),
            (&[Write(9), Base, Write(256)], 30, None),
            (&[Write(9), Base, Write(257)], 30, Some(BaseReason::LongReplay)),
            (&[Write(9), Base, Lose, Write(9)], 40, Some(BaseReason::NoBase)),
            (&[Write(9), Base], 20 + 7 * 86_400, Some(BaseReason::Age)),
        ] {
            assert_eq!(base_due(&MadeArchive::of(steps).catalogue(), second(now), 1 << 20), due, "{steps:?}");
        }
    }
}
