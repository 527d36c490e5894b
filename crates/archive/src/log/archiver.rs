//! Copies a standby's log into a branch: a piece for each round, then the whole segment, and a timeline's last one sealed.
//!
//! Only whole records with the right checksum are archived, so a promotion takes nothing back. The archiver keeps nothing
//! that it cannot learn from the store again, and two of them on one branch do no harm.

use super::local::LocalLog;
use super::walker::{RecordKind, RecordWalker};
use crate::branch::Branch;
use crate::catalogue::Catalogue;
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::{Moment, NO_COMMIT, ObjectName, SegmentId, segment_bytes, segment_end, segment_start};
use crate::timelines::Timelines;
use bytes::Bytes;
use chrono::TimeDelta;
use quorate_model::{Lsn, Timeline};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// So that the caller can release log while a long backlog is worked off.
const SEGMENTS_A_ROUND: usize = 16;
/// More are merged into one, or a segment that fills slowly would be tens of thousands of requests to a restore.
const MAX_PIECES: usize = 64;
const WALK_BYTES: u64 = 1 << 20;

/// What a standby holds. Every later primary of the branch must hold the whole records of it too.
#[derive(Clone, Copy, Debug)]
pub struct FlushedLog {
    /// Never that of a promotion which may yet come to nothing: its history would be archived for good.
    pub timeline: Timeline,
    pub end: Lsn,
    /// A time by which no commit behind `end` had been made, if the caller knows one.
    pub complete_at: Option<Moment>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedLog {
    /// The standby has to keep its log from here on.
    pub keep_from: Lsn,
    pub is_caught_up: bool,
    /// Log that neither the archive nor this standby has. Unless an archiver at another copy fills it in, nothing behind
    /// it can be restored before the next base.
    pub gap: Option<Range<Lsn>>,
}

pub struct Archiver {
    branch: Branch,
    pg_wal: PathBuf,
    first: Lsn,
    quiet_every: TimeDelta,
    work: Option<ArchiverWork>,
    /// The store has all log before this segment.
    stored_until: Option<Lsn>,
}

/// Holds for as long as the standby stays on its timeline.
struct ArchiverWork {
    local: Arc<LocalLog>,
    /// Where the archive knows the standby's timeline to have been left.
    limit: Lsn,
    /// Of the segment that is being archived.
    start: Lsn,
    walker: RecordWalker,
    /// For each file, the latest commit that begins in its own part.
    latest: BTreeMap<SegmentId, Moment>,
    points: Vec<ObjectName>,
    /// What the store has from `start` on, and the last mark of a quiet time.
    stored: BTreeSet<ObjectName>,
    /// The archive is known to hold every commit up to then.
    complete_at: Moment,
    gap: Option<Range<Lsn>>,
}

impl Archiver {
    /// An empty branch begins with the segment of `first`, which is the redo point of the standby's last restartpoint,
    /// because a base backup begins there. While nothing is committed, that is noted every `quiet_every`.
    pub fn new(branch: Branch, pg_wal: &Path, first: Lsn, quiet_every: TimeDelta) -> Archiver {
        Archiver { branch, pg_wal: pg_wal.to_owned(), first, quiet_every, work: None, stored_until: None }
    }

    /// The next round lists the store again, and sends what it has lost if the standby still has that.
    pub fn recheck(&mut self) {
        (self.work, self.stored_until) = (None, None);
    }

    /// Goes on from another archiver's [`ArchivedLog::keep_from`] without a listing, which takes minutes in a large
    /// archive. The other's pieces of that segment are left to retention.
    pub fn take_over(&mut self, keep_from: Lsn) {
        (self.work, self.stored_until) = (None, Some(keep_from));
    }

    /// One round. It may be cancelled, and repeated after any error.
    pub async fn advance(&mut self, flushed: FlushedLog) -> ArchiveResult<ArchivedLog> {
        let mut work =
            match self.work.take().filter(|work| work.local.timelines.current() == flushed.timeline) {
                Some(work) => work,
                None => match self.continued(flushed).await? {
                    Some(work) => work,
                    None => self.resume(flushed).await?,
                },
            };
        let end = flushed.end.min(work.limit);
        let mut is_caught_up = false;
        for _ in 0..SEGMENTS_A_ROUND {
            work = blocking(move || work.walk(end).map(|()| work)).await?;
            match work.send(&self.branch).await {
                Ok(true) => continue,
                Ok(false) => is_caught_up = true,
                Err(error) => {
                    self.work = matches!(error, ArchiveError::Store { .. }).then_some(work);
                    return Err(error);
                }
            }
            break;
        }
        self.stored_until = Some(work.start);
        let work = self.work.insert(work);
        let is_due = |at: &Moment| *at - work.complete_at >= self.quiet_every;
        if let Some(at) =
            flushed.complete_at.filter(is_due).filter(|_| is_caught_up && work.is_at(flushed.end))
        {
            work.mark_quiet(&self.branch, at).await?;
        }
        Ok(ArchivedLog { keep_from: work.start, is_caught_up, gap: work.gap.take() })
    }

    /// With the start of its oldest segment.
    async fn local_log(&self, flushed: FlushedLog) -> ArchiveResult<(Lsn, LocalLog)> {
        let (directory, segments) = (self.pg_wal.clone(), self.branch.facts.segments);
        let open = move || {
            LocalLog::open(directory, segments, flushed.timeline).map(|log| (log.oldest(flushed.end), log))
        };
        blocking(open).await
    }

    /// `None` if only a listing can tell where to begin.
    async fn continued(&self, flushed: FlushedLog) -> ArchiveResult<Option<ArchiverWork>> {
        let Some(start) = self.stored_until else { return Ok(None) };
        let (oldest, local) = self.local_log(flushed).await?;
        if start < oldest {
            return Ok(None);
        }
        if flushed.timeline > Timelines::FIRST.current() {
            self.store_history(&local.timelines).await?;
        }
        Ok(Some(self.work_from(local, start, BTreeSet::new())))
    }

    fn work_from(&self, local: LocalLog, start: Lsn, stored: BTreeSet<ObjectName>) -> ArchiverWork {
        let (walker, local) = (RecordWalker::new(self.branch.facts, start), Arc::new(local));
        let (latest, points, limit) = (BTreeMap::new(), Vec::new(), Lsn(u64::MAX));
        ArchiverWork {
            local,
            limit,
            start,
            walker,
            latest,
            points,
            stored,
            complete_at: NO_COMMIT,
            gap: None,
        }
    }

    async fn store_history(&self, timelines: &Timelines) -> ArchiveResult<()> {
        let file = Bytes::from(timelines.file(timelines.current()));
        self.branch.ensure(&ObjectName::History(timelines.current()), file.len(), file).await.map(drop)
    }

    async fn resume(&self, flushed: FlushedLog) -> ArchiveResult<ArchiverWork> {
        let (catalogue, segments) = (self.branch.catalogue().await?, self.branch.facts.segments);
        let (oldest, local) = self.local_log(flushed).await?;
        let limit = self.share_history(&catalogue, &local).await?;
        let mut stored = BTreeSet::from_iter(catalogue.objects.iter().map(|object| object.name));
        let first = catalogue.runs.first().map_or(self.first, |run| run.range.start);
        let mut start = oldest.max(segment_start(segments, first.min(flushed.end)));
        let reached =
            catalogue.log.iter().map(|extent| extent.range.end).take_while(|end| *end < start).last();
        let gap = reached
            .filter(|_| !catalogue.runs.iter().any(|run| run.range.start < start && start <= run.range.end));
        let gap = gap.map(|reached| reached..start);
        while segment_end(segments, start) <= flushed.end
            && local.files_at(start).all(|(file, _)| stored.contains(&ObjectName::Segment(file)))
        {
            start = segment_end(segments, start);
        }
        stored.retain(|name| is_from(name, start));
        Ok(ArchiverWork { limit, gap, ..self.work_from(local, start, stored) })
    }

    /// Stores the standby's history before any log that needs it. Returns how far its timeline is in the archive's.
    async fn share_history(&self, catalogue: &Catalogue, local: &LocalLog) -> ArchiveResult<Lsn> {
        let (ours, theirs) = (&local.timelines, &catalogue.timelines);
        if !ours.continues(theirs) && !theirs.continues(ours) {
            let why = format!(
                "the standby's timeline {} does not agree with its {}",
                ours.current(),
                theirs.current()
            );
            return Err(ArchiveError::Diverged(why));
        }
        // The newest holds all the others.
        if ours.current() > theirs.current() {
            self.store_history(ours).await?;
        }
        Ok(theirs.end_of(ours.current()).unwrap_or(Lsn(u64::MAX)))
    }
}

fn is_from(name: &ObjectName, start: Lsn) -> bool {
    match name {
        ObjectName::Segment(segment) | ObjectName::Piece { segment, .. } => segment.start >= start,
        _ => false,
    }
}

impl ArchiverWork {
    /// Reads on until the segment's last record is whole, or to `end`. Blocking.
    fn walk(&mut self, end: Lsn) -> ArchiveResult<()> {
        let (segments, timelines) = (self.local.segments, &self.local.timelines);
        while self.walker.position() < end && self.walker.whole_until() < segment_end(segments, self.start) {
            let from = self.walker.position();
            let fork = timelines.end_of(timelines.at(from)).unwrap_or(end);
            let to = end.min(fork).min(segment_end(segments, from)).min(Lsn(from.0 + WALK_BYTES));
            self.walker.feed(&self.local.read(from..to)?, |record| match record.kind {
                RecordKind::Commit(at) => {
                    let start = segment_start(segments, record.before);
                    let file = SegmentId { start, timeline: timelines.at(record.before) };
                    self.latest.entry(file).and_modify(|latest| *latest = at.max(*latest)).or_insert(at);
                    self.complete_at = self.complete_at.max(at);
                }
                RecordKind::Point(digest) => self.points.push(ObjectName::Point { lsn: record.end, digest }),
                RecordKind::Switch | RecordKind::Other => {}
            })?;
        }
        Ok(())
    }

    /// Sends what is whole of the segment. True if that was all of it.
    async fn send(&mut self, branch: &Branch) -> ArchiveResult<bool> {
        // Before their log, because nobody walks a stored segment again.
        while let Some(point) = self.points.last() {
            branch.mark(point).await?;
            self.points.pop();
        }
        let whole_until = self.walker.whole_until();
        for (file, end) in Vec::from_iter(self.local.files_at(self.start)) {
            if self.stored.contains(&ObjectName::Segment(file)) && end <= whole_until {
                continue;
            }
            let of_segment = self.latest.range(..=file).filter(|(earlier, _)| earlier.start == file.start);
            let latest = of_segment.map(|(_, latest)| *latest).fold(NO_COMMIT, Moment::max);
            if end > whole_until {
                return self.send_piece(branch, file, whole_until, latest).await.map(|()| false);
            }
            self.send_segment(branch, file, end, latest).await?;
        }
        self.start = segment_end(self.local.segments, self.start);
        self.latest.retain(|file, _| file.start >= self.start);
        self.stored.retain(|name| is_from(name, self.start) || matches!(name, ObjectName::Quiet { .. }));
        Ok(true)
    }

    async fn read(&self, range: Range<Lsn>) -> ArchiveResult<Vec<u8>> {
        let local = self.local.clone();
        blocking(move || local.read(range)).await
    }

    /// In the order of their starts.
    fn pieces(&self, file: SegmentId) -> impl Iterator<Item = (ObjectName, Range<Lsn>)> {
        self.stored.iter().filter_map(move |name| match *name {
            ObjectName::Piece { segment, from, to, .. } if segment == file => Some((*name, from..to)),
            _ => None,
        })
    }

    async fn send_segment(
        &mut self,
        branch: &Branch,
        file: SegmentId,
        end: Lsn,
        latest: Moment,
    ) -> ArchiveResult<()> {
        let mut bytes = self.read(file.start..end).await?;
        let length = bytes.len();
        // What lies behind a fork differs from copy to copy.
        bytes.resize(segment_bytes(self.local.segments) as usize, 0);
        branch.mark(&ObjectName::SegmentTime { segment: file, latest }).await?;
        branch.ensure(&ObjectName::Segment(file), length, bytes.into()).await?;
        self.replace(branch, self.pieces(file).map(|(name, _)| name).collect(), ObjectName::Segment(file))
            .await;
        Ok(())
    }

    async fn send_piece(
        &mut self,
        branch: &Branch,
        file: SegmentId,
        to: Lsn,
        latest: Moment,
    ) -> ArchiveResult<()> {
        let reach = |reached: Lsn, (_, range): (_, Range<Lsn>)| {
            if range.start <= reached { reached.max(range.end) } else { reached }
        };
        let reached = self.pieces(file).fold(file.start, reach);
        // Until the new timeline has a record, the standby may not have its file.
        if to <= reached
            || self.local.timelines.at(Lsn(to.0 - 1)) != file.timeline
            || self.stored.contains(&ObjectName::Segment(file))
        {
            return Ok(());
        }
        let from = if self.pieces(file).count() >= MAX_PIECES { file.start } else { reached };
        let (name, bytes) =
            (ObjectName::Piece { segment: file, from, to, latest }, self.read(from..to).await?);
        branch.ensure(&name, bytes.len(), bytes.into()).await?;
        let covered = self.pieces(file).filter(|(_, range)| from <= range.start && range.end <= to);
        self.replace(branch, covered.map(|(name, _)| name).collect(), name).await;
        Ok(())
    }

    /// Whether all that is whole before `end` has been walked, and nothing behind it.
    fn is_at(&self, end: Lsn) -> bool {
        self.walker.position() == end
    }

    async fn mark_quiet(&mut self, branch: &Branch, at: Moment) -> ArchiveResult<()> {
        let name = ObjectName::Quiet { lsn: self.walker.whole_until(), at };
        branch.mark(&name).await?;
        self.complete_at = at;
        let former = self
            .stored
            .iter()
            .copied()
            .filter(|other| matches!(other, ObjectName::Quiet { .. }) && *other != name);
        self.replace(branch, former.collect(), name).await;
        Ok(())
    }

    /// Credentials that may not delete leave that to retention.
    async fn replace(&mut self, branch: &Branch, former: Vec<ObjectName>, new: ObjectName) {
        if let Err(error) = branch.delete(&former).await {
            tracing::debug!(%error, "superseded objects stay in the archive");
        }
        self.stored.retain(|name| !former.contains(name));
        self.stored.insert(new);
    }
}
