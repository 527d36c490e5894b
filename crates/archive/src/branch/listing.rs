//! Lists a branch, or as much of it as the caller needs. Weeks of busy log are millions of names.

use super::Branch;
use crate::catalogue::{Catalogue, SEGMENTS_IN_FLIGHT, StoredObject};
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::{BaseId, ObjectName, SegmentId, segment_bytes, segment_start};
use crate::planner::{RestoreTarget, plan};
use crate::store::ListedFile;
use crate::timelines::Timelines;
use chrono::TimeDelta;
use futures::future::BoxFuture;
use quorate_model::Lsn;
use std::collections::BTreeSet;
use tokio::time::Instant;

/// A restore lists at least this many bases and segments before its own base, in case that one is damaged.
const SPARE_BASES: usize = 2;
const SPARE_SEGMENTS: u64 = 25_000;
/// An object's time may be that of the beginning of its upload.
const UPLOAD_TIME: TimeDelta = TimeDelta::minutes(3);

fn precedes(base: &BaseId, target: &RestoreTarget) -> bool {
    match target {
        RestoreTarget::Time(time) => base.finished <= *time,
        RestoreTarget::Lsn(lsn) => base.end <= *lsn,
        RestoreTarget::Name(_) | RestoreTarget::Latest => true,
    }
}

fn segment_of(object: &StoredObject) -> Option<SegmentId> {
    match object.name {
        ObjectName::Segment(segment) | ObjectName::Piece { segment, .. } => Some(segment),
        _ => None,
    }
}

impl Branch {
    pub async fn catalogue(&self) -> ArchiveResult<Catalogue> {
        self.catalogue_of(self.list_behind(self.list("base", None).await?, None).await?, None).await
    }

    /// Only the log from one segment on, for a reader that follows it.
    pub async fn catalogue_from(&self, from: SegmentId) -> ArchiveResult<Catalogue> {
        self.catalogue_of(self.list_log(Some(from)).await?, Some(from)).await
    }

    /// Without the log.
    pub(crate) async fn catalogue_of_bases(&self) -> ArchiveResult<Catalogue> {
        let objects = [self.list("base", None).await?, self.list("pack", None).await?].concat();
        Ok(Catalogue::new(self.facts.segments, Timelines::FIRST, objects))
    }

    /// Unlike [`Branch::catalogue`], it misses nothing that was stored before the call.
    pub async fn catalogue_for_restore(&self) -> ArchiveResult<Catalogue> {
        self.whole_catalogue(self.list("base", None).await?, None).await
    }

    /// Likewise, but it may lack log from long before the base backup that `target` needs.
    pub async fn catalogue_for(&self, target: &RestoreTarget) -> ArchiveResult<Catalogue> {
        let bases = self.list("base", None).await?;
        if let Some(from) = self.first_needed(&bases, target) {
            let catalogue = self.whole_catalogue(bases.clone(), Some(from)).await?;
            let is_enough = match target {
                RestoreTarget::Name(_) => plan(&catalogue, target).is_ok(),
                _ => catalogue.runs.iter().flat_map(|run| &run.bases).any(|base| precedes(base, target)),
            };
            if is_enough {
                return Ok(catalogue);
            }
        }
        self.whole_catalogue(bases, None).await
    }

    fn first_needed(&self, bases: &[StoredObject], target: &RestoreTarget) -> Option<SegmentId> {
        let earlier = BTreeSet::from_iter(bases.iter().filter_map(|object| match object.name {
            ObjectName::Base(base) if precedes(&base, target) => Some(base),
            _ => None,
        }));
        let (segments, own) = (self.facts.segments, earlier.last()?.start);
        let is_far = |base: &&BaseId| own.since(base.start) / segment_bytes(segments) >= SPARE_SEGMENTS;
        let first = earlier.iter().rev().skip(SPARE_BASES).find(is_far)?;
        Some(SegmentId { start: segment_start(segments, first.start), timeline: first.timeline })
    }

    /// Lists the newest log twice, because one listing beside an archiver can miss both pieces and what replaces them.
    async fn whole_catalogue(
        &self,
        bases: Vec<StoredObject>,
        from: Option<SegmentId>,
    ) -> ArchiveResult<Catalogue> {
        let began = Instant::now();
        let mut objects = self.list_behind(bases, from).await?;
        let log = || objects.iter().filter_map(|object| Some((segment_of(object)?, object.stored)));
        let during = TimeDelta::from_std(began.elapsed()).unwrap_or_default() + UPLOAD_TIME;
        let since = log().map(|(_, stored)| stored - during).max();
        let young =
            log().filter(|(_, stored)| Some(*stored) >= since).map(|(segment, _)| segment.start).min();
        let in_flight = SEGMENTS_IN_FLIGHT as u64 * segment_bytes(self.facts.segments);
        let settled = young.map(|young| Lsn(young.0.saturating_sub(in_flight)));
        let again = log().map(|(segment, _)| segment).filter(|segment| Some(segment.start) < settled).max();
        objects.extend(self.list_log(again.or(from)).await?);
        self.catalogue_of(objects, from).await
    }

    /// Adds what a base backup needs. Listed before the bases, some of that could be missed.
    async fn list_behind(
        &self,
        mut bases: Vec<StoredObject>,
        from: Option<SegmentId>,
    ) -> ArchiveResult<Vec<StoredObject>> {
        let (packs, mut log) = tokio::try_join!(self.list("pack", None), self.list_log(from))?;
        bases.extend(packs);
        log.extend(bases);
        Ok(log)
    }

    async fn list_log(&self, from: Option<SegmentId>) -> ArchiveResult<Vec<StoredObject>> {
        // Each of the segment's objects has a longer name. Later timelines, points and marks sort behind it too.
        let after = from.map(|from| self.facts.segments.name(from.timeline, from.start));
        let (mut log, index) =
            tokio::try_join!(self.list("log", after.as_deref()), self.list("index", after.as_deref()))?;
        log.extend(index);
        Ok(log)
    }

    fn list<'a>(
        &'a self,
        part: &'a str,
        after: Option<&'a str>,
    ) -> BoxFuture<'a, ArchiveResult<Vec<StoredObject>>> {
        Box::pin(async move {
            let parse = |ListedFile { path, bytes, stored }| {
                let stem = path.strip_suffix(self.ending());
                let name =
                    ObjectName::parse(&format!("{part}/{}", stem.unwrap_or(&path)), self.facts.segments)?;
                (name.has_content() == stem.is_some()).then_some(StoredObject { name, bytes, stored })
            };
            self.store.list_as(&format!("{}/{part}", self.folder), after, usize::MAX, parse).await
        })
    }

    /// The listing may have begun behind the history file of `from`.
    fn catalogue_of(
        &self,
        objects: Vec<StoredObject>,
        from: Option<SegmentId>,
    ) -> BoxFuture<'_, ArchiveResult<Catalogue>> {
        Box::pin(async move {
            let mut histories = BTreeSet::from_iter(objects.iter().filter_map(|object| match object.name {
                ObjectName::History(timeline) => Some(timeline),
                _ => None,
            }));
            histories
                .extend(from.map(|from| from.timeline).filter(|first| *first > Timelines::FIRST.current()));
            // A damaged one counts as missing, so that the log before it can still be restored.
            let mut timelines = None;
            while let (None, Some(timeline)) = (&timelines, histories.pop_last()) {
                timelines = match self.get(&ObjectName::History(timeline)).await {
                    Ok(file) => Timelines::parse(timeline, &file),
                    Err(error) if error.is_loss() => None,
                    Err(ArchiveError::NoKey(_)) if self.opens_newest_log(&objects).await => None,
                    Err(error) => return Err(error),
                };
            }
            let segments = self.facts.segments;
            let timelines = timelines.unwrap_or(Timelines::FIRST);
            Ok(blocking(move || Catalogue::new(segments, timelines, objects)).await)
        })
    }

    /// If so, the keys are the right ones.
    async fn opens_newest_log(&self, objects: &[StoredObject]) -> bool {
        let log = objects
            .iter()
            .filter(|object| matches!(object.name, ObjectName::Segment(_) | ObjectName::Piece { .. }));
        match log.max_by_key(|object| object.stored) {
            Some(newest) => self.get(&newest.name).await.is_ok(),
            None => false,
        }
    }
}

#[cfg(test)]
mod tests;
