//! What a branch holds, from the names of its objects: stretches of log, gaps, and the times that can be restored. Pure.

use crate::names::{
    BaseId, Moment, NO_COMMIT, ObjectName, SegmentId, segment_bytes, segment_end, segment_start,
};
use crate::timelines::Timelines;
use chrono::TimeDelta;
use quorate_model::Lsn;
use quorate_pg_files::wal::Segments;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

/// An archiver sends up to this many at once, and they arrive in any order.
pub const SEGMENTS_IN_FLIGHT: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredObject {
    pub name: ObjectName,
    pub bytes: u64,
    /// By the store's clock.
    pub stored: Moment,
}

/// The part of the log that is read from one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogExtent {
    pub object: StoredObject,
    /// Of the object's first byte.
    pub origin: Lsn,
    pub range: Range<Lsn>,
    /// `None` if the segment's entry in the index is lost.
    pub latest: Option<Moment>,
}

/// Log without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRun {
    pub range: Range<Lsn>,
    /// It holds every commit up to this time.
    pub until: Moment,
    /// Those whose own log it holds, oldest first.
    pub bases: Vec<BaseId>,
}

impl LogRun {
    /// The times that it can be restored to, if any.
    pub fn window(&self) -> Option<RangeInclusive<Moment>> {
        let first = self.bases.iter().map(|base| base.finished).min()?;
        (first <= self.until).then_some(first..=self.until)
    }
}

#[derive(Clone, Debug)]
pub struct Catalogue {
    pub segments: Segments,
    pub timelines: Timelines,
    /// Sorted by name.
    pub objects: Vec<StoredObject>,
    /// In order, without overlaps.
    pub log: Vec<LogExtent>,
    pub runs: Vec<LogRun>,
    /// Some name shows that the log went on behind the last run. For a moment that is so during an upload too.
    pub is_cut_short: bool,
}

impl Catalogue {
    pub fn new(segments: Segments, timelines: Timelines, mut objects: Vec<StoredObject>) -> Catalogue {
        objects.sort_unstable_by_key(|object| object.name);
        objects.dedup_by_key(|object| object.name);
        let (mut log, has_unknown_timeline) = cover(segments, &timelines, &objects);
        let early = log.split_off(in_order(segments, &objects, &log));
        let stretches = log.chunk_by(|a, b| a.range.end == b.range.start);
        let runs = Vec::from_iter(stretches.map(|extents| run_of(segments, &timelines, &objects, extents)));
        let fork = timelines.ranges().last().map(|(_, range)| range.start);
        let reached = objects.iter().filter_map(|object| match object.name {
            ObjectName::Quiet { lsn, .. } | ObjectName::Point { lsn, .. } => Some(lsn),
            ObjectName::Base(base) => Some(base.end),
            ObjectName::SegmentTime { segment, .. } => {
                Some(timelines.end_of(segment.timeline)?.min(segment_end(segments, segment.start)))
            }
            _ => None,
        });
        let is_cut_short = has_unknown_timeline
            || !early.is_empty()
            || reached.chain(fork).max() > runs.last().map(|run| run.range.end);
        Catalogue { segments, timelines, objects, log, runs, is_cut_short }
    }

    pub fn has(&self, name: &ObjectName) -> bool {
        self.objects.binary_search_by_key(name, |object| object.name).is_ok()
    }

    /// Also those that cannot be restored for want of log. Oldest first.
    pub fn bases(&self) -> impl DoubleEndedIterator<Item = (BaseId, &StoredObject)> {
        self.objects.iter().filter_map(|object| match object.name {
            ObjectName::Base(base) => Some((base, object)),
            _ => None,
        })
    }

    /// The last base from which the newest log can be replayed. One whose own log is still on its way counts.
    pub fn usable_base(&self) -> Option<BaseId> {
        let run = self.runs.last()?;
        let is_usable = |base: &BaseId| segment_start(self.segments, base.start) >= run.range.start;
        self.bases().map(|(base, _)| base).rfind(is_usable)
    }

    /// The log that is missing between runs.
    pub fn gaps(&self) -> Vec<Range<Lsn>> {
        self.runs.windows(2).map(|pair| pair[0].range.end..pair[1].range.start).collect()
    }

    /// The extents that hold a part of `range`.
    pub fn extents(&self, range: &Range<Lsn>) -> &[LogExtent] {
        let from = &self.log[self.log.partition_point(|extent| extent.range.end <= range.start)..];
        &from[..from.partition_point(|extent| extent.range.start < range.end)]
    }
}

/// How many extents come before those that have overtaken a segment in flight. Such a hole is the log's end, and no gap.
fn in_order(segments: Segments, objects: &[StoredObject], log: &[LogExtent]) -> usize {
    let Some(end) = log.last().map(|last| last.range.end) else { return 0 };
    let is_within = |lsn: Lsn| end.since(lsn) <= SEGMENTS_IN_FLIGHT as u64 * segment_bytes(segments);
    // Pieces and marks are sent only after all log before them, and a later base would be of use.
    let is_passed = |hole: Lsn| {
        objects.iter().any(|object| match object.name {
            ObjectName::Piece { from: lsn, .. } | ObjectName::Quiet { lsn, .. } => lsn > hole,
            ObjectName::Base(base) => base.start > hole,
            _ => false,
        })
    };
    let last = (1..log.len()).rev().take_while(|at| is_within(log[at - 1].range.end));
    last.filter(|at| log[at - 1].range.end < log[*at].range.start && !is_passed(log[at - 1].range.end))
        .last()
        .unwrap_or(log.len())
}

fn run_of(
    segments: Segments,
    timelines: &Timelines,
    objects: &[StoredObject],
    extents: &[LogExtent],
) -> LogRun {
    let range = extents[0].range.start..extents[extents.len() - 1].range.end;
    // The last word counts and not the highest, which may be that of a clock that has been put right since.
    let last = extents
        .iter()
        .rev()
        .find_map(|extent| Some((extent.range.start, extent.latest.filter(|at| *at > NO_COMMIT)?)));
    let (from, latest) = last.unwrap_or((range.start, NO_COMMIT));
    // Another commit may have the same time, and the latest one may end in the next object.
    let (mut until, mut bases) = (latest - TimeDelta::microseconds(1), Vec::new());
    for object in objects {
        match object.name {
            ObjectName::Quiet { lsn, at } if (from..=range.end).contains(&lsn) => until = until.max(at),
            // A standby asks for log from the start of a segment.
            ObjectName::Base(base)
                if timelines.at(base.start) == base.timeline
                    && range.start <= segment_start(segments, base.start)
                    && base.end <= range.end =>
            {
                bases.push(base)
            }
            _ => {}
        }
    }
    LogRun { range, until, bases }
}

/// Chooses the objects to read. Also says whether some are of a timeline that the history does not know yet.
fn cover(segments: Segments, timelines: &Timelines, objects: &[StoredObject]) -> (Vec<LogExtent>, bool) {
    // Sorted by name, so the highest time of a segment stays.
    let times =
        BTreeMap::<SegmentId, Moment>::from_iter(objects.iter().filter_map(|object| match object.name {
            ObjectName::SegmentTime { segment, latest } => Some((segment, latest)),
            _ => None,
        }));
    let (mut all, mut known_until) = (Vec::new(), Lsn(u64::MAX));
    for object in objects {
        let (segment, from, to, latest) = match object.name {
            ObjectName::Segment(id) => {
                (id, id.start, segment_end(segments, id.start), times.get(&id).copied())
            }
            ObjectName::Piece { segment, from, to, latest } => (segment, from, to, Some(latest)),
            _ => continue,
        };
        match timelines.end_of(segment.timeline) {
            Some(end) => {
                all.push(LogExtent { object: *object, origin: from, range: from..to.min(end), latest })
            }
            // The fork is unknown, so a sealed segment would pass for a whole one.
            None if segment.timeline > timelines.current() => known_until = known_until.min(segment.start),
            None => {}
        }
    }
    all.sort_by_key(|extent| (extent.range.start, Reverse(extent.range.end)));
    let mut reached = Lsn(0);
    all.retain_mut(|extent| {
        extent.range = extent.range.start.max(reached)..extent.range.end.min(known_until);
        let adds = !extent.range.is_empty();
        reached = if adds { extent.range.end } else { reached };
        adds
    });
    (all, known_until != Lsn(u64::MAX))
}
