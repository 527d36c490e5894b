//! Copies a standby's log into a branch: a piece for each round, then the whole segment, and a timeline's last one sealed.
//!
//! Only whole records with the right checksum are archived, so a promotion takes nothing back. The archiver keeps nothing
//! that it cannot learn from the store again, and two of them on one branch do no harm.

use super::local::LocalLog;
use super::walker::{RecordKind, RecordWalker};
use crate::branch::Branch;
use crate::catalogue::{Catalogue, SEGMENTS_IN_FLIGHT};
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::{Moment, NO_COMMIT, ObjectName, SegmentId, segment_bytes, segment_end, segment_start};
use crate::timelines::Timelines;
use bytes::Bytes;
use chrono::TimeDelta;
use futures::future::join_all;
use quorate_model::{Lsn, Timeline};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Then the newest are merged, or a segment that fills slowly would be tens of thousands of requests to a restore.
const MAX_PIECES: usize = 64;
/// A round that takes longer has fewer segments next time. On a slow link, many uploads would all time out.
const SLOW_ROUND: Duration = Duration::from_secs(30);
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
    /// The segments of a round.
    width: usize,
    walker: RecordWalker,
    /// For each file, the latest commit that begins in its own part.
    latest: BTreeMap<SegmentId, Moment>,
    points: Vec<ObjectName>,
    /// What the store has from `start` on, and the last mark of a quiet time.
    stored: BTreeSet<ObjectName>,
    /// The archive is known to hold every commit up to then.
    complete_at: Moment,
    last_commit: Moment,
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

    /// The time of the last commit that it has read, stored or not.
    pub fn last_commit(&self) -> Option<Moment> {
        self.work.as_ref().map(|work| work.last_commit)
    }

    /// One round, of a bounded size, so that the caller can release log while a backlog is worked off. It may be cancelled, and repeated after any error.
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
        work = blocking(move || work.walk(end).map(|()| work)).await?;
        let is_caught_up = match work.send(&self.branch).await {
            Ok(is_caught_up) => is_caught_up,
            Err(error) => {
                self.work = matches!(error, ArchiveError::Store { .. }).then_some(work);
                return Err(error);
            }
        };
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
            width: SEGMENTS_IN_FLIGHT,
            walker,
            latest,
            points,
            stored,
            complete_at: NO_COMMIT,
            last_commit: NO_COMMIT,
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

fn next_width(width: usize, took: Duration) -> usize {
    match took {
        _ if took > SLOW_ROUND => width.div_ceil(2),
        _ if took < SLOW_ROUND / 2 => SEGMENTS_IN_FLIGHT.min(2 * width),
        _ => width,
    }
}

/// Where the piece with the `new` log begins. It takes in a stored piece only if that at least doubles its size, so a byte
/// is sent a few times at most.
fn merged_from(pieces: &[Range<Lsn>], new: Range<Lsn>) -> Lsn {
    let is_small = |piece: &&Range<Lsn>| piece.end.since(piece.start) <= new.end.since(piece.end);
    let first = pieces.iter().find(is_small).filter(|_| pieces.len() >= MAX_PIECES);
    first.map_or(new.start, |piece| piece.start.min(new.start))
}

impl ArchiverWork {
    /// Reads on until the last record of a round's segments is whole, or to `end`. Blocking.
    fn walk(&mut self, end: Lsn) -> ArchiveResult<()> {
        let (segments, timelines) = (self.local.segments, &self.local.timelines);
        let round_end = self.round_end();
        while self.walker.position() < end && self.walker.whole_until() < round_end {
            let from = self.walker.position();
            let fork = timelines.end_of(timelines.at(from)).unwrap_or(end);
            let to = end.min(fork).min(segment_end(segments, from)).min(Lsn(from.0 + WALK_BYTES));
            self.walker.feed(&self.local.read(from..to)?, |record| match record.kind {
                RecordKind::Commit(at) => {
                    let start = segment_start(segments, record.before);
                    let file = SegmentId { start, timeline: timelines.at(record.before) };
                    self.latest.entry(file).and_modify(|latest| *latest = at.max(*latest)).or_insert(at);
                    (self.complete_at, self.last_commit) = (self.complete_at.max(at), at);
                }
                RecordKind::Point(digest) => self.points.push(ObjectName::Point { lsn: record.end, digest }),
                RecordKind::Switch | RecordKind::Other => {}
            })?;
        }
        Ok(())
    }

    fn round_end(&self) -> Lsn {
        Lsn(self.start.0 + self.width as u64 * segment_bytes(self.local.segments))
    }

    /// Sends the round's whole files at once, and then the piece behind them. False if more files may be waiting.
    async fn send(&mut self, branch: &Branch) -> ArchiveResult<bool> {
        // Before their log, because nobody walks a stored segment again.
        while let Some(point) = self.points.last() {
            branch.mark(point).await?;
            self.points.pop();
        }
        let (segments, round_end) = (self.local.segments, self.round_end());
        let whole_until = self.walker.whole_until();
        let starts = (self.start.0..round_end.0).step_by(segment_bytes(segments) as usize).map(Lsn);
        let mut whole = Vec::from_iter(starts.flat_map(|start| self.local.files_at(start)));
        let open = whole.split_off(whole.partition_point(|(_, end)| *end <= whole_until)).first().copied();
        whole.retain(|(file, _)| !self.stored.contains(&ObjectName::Segment(*file)));

        // None is cancelled for another's failure, so the next round repeats only what has failed.
        let began = Instant::now();
        let sent = join_all(whole.iter().map(|(file, end)| self.send_segment(branch, *file, *end))).await;
        self.width = next_width(self.width, began.elapsed());
        for ((file, _), _) in whole.iter().zip(&sent).filter(|(_, sent)| sent.is_ok()) {
            let pieces = self.pieces(*file).map(|(name, _)| name).collect();
            self.replace(branch, pieces, ObjectName::Segment(*file)).await;
        }
        sent.into_iter().collect::<ArchiveResult<()>>()?;

        self.start = open.map_or(round_end, |(file, _)| file.start);
        self.latest.retain(|file, _| file.start >= self.start);
        self.stored.retain(|name| is_from(name, self.start) || matches!(name, ObjectName::Quiet { .. }));
        let Some((file, _)) = open else { return Ok(false) };
        self.send_piece(branch, file, whole_until).await.map(|()| true)
    }

    /// The latest commit that begins in the file, which repeats the earlier timelines of its segment.
    fn latest_in(&self, file: SegmentId) -> Moment {
        let of_segment = self.latest.range(..=file).filter(|(earlier, _)| earlier.start == file.start);
        of_segment.map(|(_, latest)| *latest).fold(NO_COMMIT, Moment::max)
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

    async fn send_segment(&self, branch: &Branch, file: SegmentId, end: Lsn) -> ArchiveResult<()> {
        let _turn = branch.turn_to_upload().await;
        let mut bytes = self.read(file.start..end).await?;
        let length = bytes.len();
        // What lies behind a fork differs from copy to copy.
        bytes.resize(segment_bytes(self.local.segments) as usize, 0);
        branch.mark(&ObjectName::SegmentTime { segment: file, latest: self.latest_in(file) }).await?;
        branch.ensure(&ObjectName::Segment(file), length, bytes.into()).await.map(drop)
    }

    async fn send_piece(&mut self, branch: &Branch, file: SegmentId, to: Lsn) -> ArchiveResult<()> {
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
        let pieces = Vec::from_iter(self.pieces(file).map(|(_, range)| range));
        let (from, latest) = (merged_from(&pieces, reached..to), self.latest_in(file));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_link_gets_rounds_that_end_in_time() {
        for (seconds_a_segment, expected) in [(100, 1), (10, 2), (0, SEGMENTS_IN_FLIGHT)] {
            let round =
                |width: usize, _| next_width(width, Duration::from_secs(seconds_a_segment * width as u64));
            assert_eq!([1, SEGMENTS_IN_FLIGHT].map(|width| (0..5).fold(width, round)), [expected; 2]);
        }
    }

    #[test]
    fn a_trickle_is_sent_a_few_times_and_stays_in_few_pieces() {
        let (mut pieces, mut sent) = (Vec::<Range<Lsn>>::new(), 0);
        for to in (100..4 << 20).step_by(100).map(Lsn) {
            let from = merged_from(&pieces, Lsn(to.0 - 100)..to);
            pieces.retain(|piece| piece.start < from);
            pieces.push(from..to);
            sent += to.since(from);
            assert!(pieces.len() <= MAX_PIECES);
        }
        assert!(sent < 12 * (4 << 20), "{sent}");
    }
}
