//! Reads a stretch of the archived log in order, ahead of its user, and checks every record.

use crate::branch::Branch;
use crate::catalogue::{Catalogue, LogExtent};
use crate::error::{ArchiveError, ArchiveResult, joined};
use crate::log::walker::{RecordWalker, WalkedRecord};
use crate::names::{segment_bytes, segment_start};
use crate::planner::RestoreTarget;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_model::Lsn;
use std::ops::Range;
use std::sync::Arc;

const READ_AHEAD_BYTES: u64 = 64 << 20;

pub struct ArchivedLogReader {
    branch: Branch,
    walker: RecordWalker,
    end: Lsn,
    fetched: BoxStream<'static, (LogExtent, ArchiveResult<Bytes>)>,
    /// Where the store was last listed again.
    relisted_at: Option<Lsn>,
}

impl ArchivedLogReader {
    /// Begins with the segment in which `range` does.
    pub fn new(branch: &Branch, catalogue: Arc<Catalogue>, range: Range<Lsn>) -> ArchivedLogReader {
        let start = segment_start(branch.facts.segments, range.start);
        let (walker, fetched) =
            (RecordWalker::new(branch.facts, start), fetch(branch, catalogue, start..range.end));
        ArchivedLogReader { branch: branch.clone(), walker, end: range.end, fetched, relisted_at: None }
    }

    /// The end of the last whole record so far.
    pub fn whole_until(&self) -> Lsn {
        self.walker.whole_until()
    }

    /// The next bytes and their position. It may be cancelled.
    pub async fn next(&mut self, mut visit: impl FnMut(WalkedRecord)) -> ArchiveResult<Option<(Lsn, Bytes)>> {
        let at = self.walker.position();
        while at < self.end {
            let error = match self.fetched.next().await.filter(|(extent, _)| extent.range.contains(&at)) {
                Some((extent, Ok(content))) => {
                    let damaged =
                        |why: String| ArchiveError::damaged(&self.branch.path(&extent.object.name), why);
                    let [from, to] =
                        [at, extent.range.end.min(self.end)].map(|lsn| lsn.since(extent.origin) as usize);
                    let bytes = content.get(from..to).ok_or_else(|| damaged("it is too short".to_owned()))?;
                    self.walker.feed(bytes, &mut visit).map_err(|error| damaged(error.to_string()))?;
                    return Ok(Some((at, content.slice(from..to))));
                }
                Some((_, Err(error))) => error,
                None => ArchiveError::Missing(format!("the log at {at}")),
            };
            // A segment may have taken the place of its pieces.
            if !matches!(error, ArchiveError::Missing(_)) || self.relisted_at == Some(at) {
                return Err(error);
            }
            self.fetched = fetch(
                &self.branch,
                Arc::new(self.branch.catalogue_for(&RestoreTarget::Lsn(at)).await?),
                at..self.end,
            );
            self.relisted_at = Some(at);
        }
        Ok(None)
    }
}

fn fetch(
    branch: &Branch,
    catalogue: Arc<Catalogue>,
    range: Range<Lsn>,
) -> BoxStream<'static, (LogExtent, ArchiveResult<Bytes>)> {
    let (branch, ahead) =
        (branch.clone(), (READ_AHEAD_BYTES / segment_bytes(catalogue.segments)).clamp(1, 16));
    let get = move |extent: LogExtent| {
        let (branch, name) = (branch.clone(), extent.object.name);
        // A task, so that it goes on while the reader is not asked.
        let task = quorate_tasks::spawn_once("archive.read_ahead", async move { branch.get(&name).await });
        async move { (extent, joined(task).await) }
    };
    futures::stream::iter(catalogue.extents(&range).to_vec()).map(get).buffered(ahead as usize).boxed()
}
