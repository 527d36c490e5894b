//! Says what a restore needs, or why it cannot be done. It never settles for another point than the one asked for. Pure.

use crate::catalogue::{Catalogue, LogRun};
use crate::names::{BaseId, Moment, ObjectName, PointDigest, segment_start};
use quorate_model::Lsn;
use std::ops::Range;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreTarget {
    /// Up to the first commit that is later, as PostgreSQL counts it.
    Time(Moment),
    /// The records that end at or before it.
    Lsn(Lsn),
    /// Given to `pg_create_restore_point`.
    Name(String),
    Latest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopRule {
    /// After the last record that ends at or before it.
    By(Lsn),
    /// Before the first commit later than `time`. None begins before `from`, and the run ends at `limit`.
    BeforeCommit { time: Moment, from: Lsn, limit: Lsn },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    pub base: BaseId,
    /// They lead to the same result with more replay. Newest first.
    pub older_bases: Vec<BaseId>,
    pub stop: StopRule,
    /// About what is replayed, and what that takes in the store.
    pub log: Range<Lsn>,
    pub stored_log_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanRefusal {
    #[error("the archive holds no base backup with its log")]
    NoBase,
    #[error("that time cannot be restored; {}", nearest(before, after))]
    Time { before: Option<Moment>, after: Option<Moment> },
    #[error("that position cannot be restored; {}", nearest(before, after))]
    Position { before: Option<Lsn>, after: Option<Lsn> },
    #[error(
        "log is missing behind {0}, and no base backup follows; restore to that position to do without the rest"
    )]
    GapBeforeLatest(Lsn),
    #[error("the archive holds no restore point of that name")]
    UnknownName,
    #[error("that name was given more than once; restore to one of {}", Vec::from_iter(.0.iter().map(Lsn::to_string)).join(", "))]
    AmbiguousName(Vec<Lsn>),
}

fn nearest<T: std::fmt::Display>(before: &Option<T>, after: &Option<T>) -> String {
    match (before, after) {
        (Some(before), Some(after)) => format!("it lies in a gap between {before} and {after}"),
        (Some(before), None) => format!("the latest is {before}"),
        (None, Some(after)) => format!("the earliest is {after}"),
        (None, None) => "the archive does not reach beyond its first base backup yet".to_owned(),
    }
}

pub fn plan(catalogue: &Catalogue, target: &RestoreTarget) -> Result<RestorePlan, PlanRefusal> {
    let last = catalogue.runs.iter().rfind(|run| !run.bases.is_empty()).ok_or(PlanRefusal::NoBase)?;
    match target {
        RestoreTarget::Time(time) => to_time(catalogue, *time),
        RestoreTarget::Lsn(lsn) => to_position(catalogue, *lsn),
        RestoreTarget::Name(name) => to_position(catalogue, position_of(catalogue, name)?),
        RestoreTarget::Latest if catalogue.is_cut_short || catalogue.runs.last() != Some(last) => {
            Err(PlanRefusal::GapBeforeLatest(last.range.end))
        }
        RestoreTarget::Latest => to_position(catalogue, last.range.end),
    }
}

fn to_time(catalogue: &Catalogue, time: Moment) -> Result<RestorePlan, PlanRefusal> {
    // The last that fits, so that a clock which was wrong for a while spoils only the times up to the next base.
    let mut reaching = catalogue.runs.iter().rev().filter(|run| time <= run.until);
    let found = reaching.find_map(|run| Some((run, *run.bases.iter().rfind(|base| base.finished <= time)?)));
    let Some((run, base)) = found else {
        let windows = || catalogue.runs.iter().filter_map(LogRun::window);
        return Err(PlanRefusal::Time {
            before: windows().map(|window| *window.end()).filter(|end| *end < time).max(),
            after: windows().map(|window| *window.start()).filter(|start| *start > time).min(),
        });
    };
    let rest = catalogue.extents(&(base.end..run.range.end));
    Ok(match rest.iter().find(|extent| extent.latest.is_none_or(|latest| latest > time)) {
        Some(extent) => {
            let from = extent.range.start.max(base.end);
            let stop = StopRule::BeforeCommit { time, from, limit: run.range.end };
            assemble(catalogue, run, base, stop, extent.range.end)
        }
        None => assemble(catalogue, run, base, StopRule::By(run.range.end), run.range.end),
    })
}

fn to_position(catalogue: &Catalogue, lsn: Lsn) -> Result<RestorePlan, PlanRefusal> {
    let mut reaching = catalogue.runs.iter().filter(|run| lsn <= run.range.end);
    match reaching.find_map(|run| Some((run, *run.bases.iter().rfind(|base| base.end <= lsn)?))) {
        Some((run, base)) => Ok(assemble(catalogue, run, base, StopRule::By(lsn), lsn)),
        None => {
            let spans =
                || catalogue.runs.iter().filter_map(|run| Some(run.bases.first()?.end..=run.range.end));
            Err(PlanRefusal::Position {
                before: spans().map(|span| *span.end()).filter(|end| *end < lsn).max(),
                after: spans().map(|span| *span.start()).find(|start| *start > lsn),
            })
        }
    }
}

pub fn position_of(catalogue: &Catalogue, name: &str) -> Result<Lsn, PlanRefusal> {
    const MOST_NAMED: usize = 10;
    let wanted = PointDigest::of(name.as_bytes());
    let points = catalogue.objects.iter().rev().filter_map(|object| match object.name {
        ObjectName::Point { lsn, digest } if digest == wanted => Some(lsn),
        _ => None,
    });
    match Vec::from_iter(points.take(MOST_NAMED)).as_slice() {
        [] => Err(PlanRefusal::UnknownName),
        [lsn] => Ok(*lsn),
        several => Err(PlanRefusal::AmbiguousName(several.to_vec())),
    }
}

fn assemble(catalogue: &Catalogue, run: &LogRun, base: BaseId, stop: StopRule, end: Lsn) -> RestorePlan {
    let log = segment_start(catalogue.segments, base.start)..end;
    RestorePlan {
        base,
        older_bases: run.bases.iter().rev().copied().filter(|older| *older < base).collect(),
        stop,
        stored_log_bytes: catalogue.extents(&log).iter().map(|extent| extent.object.bytes).sum(),
        log,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{MadeArchive, MadeStep::*, any_archive, config, second};
    use proptest::prelude::*;

    fn at(sample: &MadeArchive, seconds: i64) -> Result<RestorePlan, PlanRefusal> {
        plan(&sample.catalogue(), &RestoreTarget::Time(second(seconds)))
    }

    #[test]
    fn a_time_that_the_archive_cannot_prove_is_refused_with_its_neighbours() {
        // Step n happens at second 10 n.
        let mut sample =
            MadeArchive::of(&[Write(9), Base, Write(99), Quiet, Lose, Write(300), Write(9), Base, Quiet]);
        let refusal = |before: Option<i64>, after: Option<i64>| {
            Err(PlanRefusal::Time { before: before.map(second), after: after.map(second) })
        };
        assert_eq!(at(&sample, 19), refusal(None, Some(20)));
        assert!(matches!(at(&sample, 25).unwrap().stop, StopRule::BeforeCommit { .. }));
        assert!(matches!(at(&sample, 35).unwrap().stop, StopRule::By(_)));
        assert_eq!(at(&sample, 75), refusal(Some(40), Some(80)));
        assert_eq!(at(&sample, 91), refusal(Some(90), None));
        assert!(plan(&sample.catalogue(), &RestoreTarget::Latest).is_ok());

        sample
            .objects
            .retain(|object| !matches!(object.name, ObjectName::Base(base) if base.finished == second(80)));
        let latest = plan(&sample.catalogue(), &RestoreTarget::Latest);
        assert!(matches!(latest, Err(PlanRefusal::GapBeforeLatest(_))), "{latest:?}");
    }

    #[test]
    fn a_clock_that_was_ahead_for_a_while_spoils_no_later_time() {
        let steps = [
            Write(9),
            Base,
            Jump(9_999_990),
            Write(300),
            Base,
            Jump(-10_000_010),
            Write(300),
            Base,
            Write(300),
            Quiet,
        ];
        let sample = MadeArchive::of(&steps);
        assert_eq!(at(&sample, 75).unwrap().base.finished, second(60));
        assert_eq!(at(&sample, 81), Err(PlanRefusal::Time { before: Some(second(80)), after: None }));
    }

    #[test]
    fn the_latest_is_refused_when_any_name_shows_that_the_log_went_on() {
        for (last, lost) in [(Write(503), 1), (Promote, 4), (Base, 3), (Quiet, 2)] {
            let mut sample = MadeArchive::of(&[Write(256), Base, Write(9), last]);
            assert!(plan(&sample.catalogue(), &RestoreTarget::Latest).is_ok());
            let is_log = |name: &ObjectName| match name {
                ObjectName::SegmentTime { .. } => matches!(last, Promote),
                name => matches!(name, ObjectName::Segment(_) | ObjectName::Piece { .. }),
            };
            let tail = sample.objects.split_off(sample.objects.len() - lost);
            sample.objects.extend(tail.into_iter().filter(|object| !is_log(&object.name)));
            let latest = plan(&sample.catalogue(), &RestoreTarget::Latest);
            assert!(matches!(latest, Err(PlanRefusal::GapBeforeLatest(_))), "{last:?}: {latest:?}");
        }
    }

    #[test]
    fn a_lost_history_file_does_not_pass_for_the_end_of_the_log() {
        let mut sample = MadeArchive::of(&[Write(9), Base, Write(300), Promote, Write(9), Quiet]);
        assert!(at(&sample, 55).is_ok());
        sample.timelines = crate::timelines::Timelines::FIRST;
        assert!(at(&sample, 55).is_err());
        let latest = plan(&sample.catalogue(), &RestoreTarget::Latest);
        assert!(matches!(latest, Err(PlanRefusal::GapBeforeLatest(_))), "{latest:?}");
    }

    proptest! {
        #![proptest_config(config())]
        #[test]
        fn a_plan_reaches_exactly_the_commits_up_to_its_time(sample in any_archive()) {
            let catalogue = sample.catalogue();
            for time in sample.times() {
                let is_promised = catalogue.runs.iter().filter_map(LogRun::window).any(|window| window.contains(&time));
                let found = plan(&catalogue, &RestoreTarget::Time(time));
                prop_assert_eq!(found.is_ok(), is_promised);
                let Ok(found) = found else { continue };
                let first_later = sample.commits.iter().find(|(_, at)| *at > time).map(|(lsn, _)| *lsn);
                let end = match found.stop {
                    StopRule::By(end) => end,
                    StopRule::BeforeCommit { from, limit, .. } => {
                        prop_assert!(first_later.is_none_or(|lsn| lsn >= from));
                        first_later.map_or(limit, |lsn| lsn.min(limit))
                    }
                };
                prop_assert!(end >= found.base.end && sample.holds(found.log.start..end));
                prop_assert!(sample.commits.iter().all(|(lsn, at)| (*lsn < end) == (*at <= time)));
            }
        }
    }
}
