//! Listings of any length. Only the wait for each page has a time limit, and callers keep only what they need of it.

use super::address::StoreKind;
use super::{ArchiveStore, REREAD_PAUSE, failure};
use crate::error::{ArchiveError, ArchiveResult};
use crate::names::Moment;
use futures::StreamExt;
use futures::future::BoxFuture;
use object_store::ObjectStore;
use object_store::path::Path;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Failures in a row after which a listing that has begun is given up.
const MAX_RESUMPTIONS: u32 = 30;
/// Names that are held in memory while a folder is emptied.
const DELETE_BATCH: usize = 100_000;

pub struct ListedFile {
    /// Below the folder that was listed.
    pub path: String,
    pub bytes: u64,
    pub stored: Moment,
}

/// How far a listing has come.
#[derive(Default)]
struct Position {
    last: Option<Path>,
    is_unordered: bool,
}

impl ArchiveStore {
    /// Everything below a small folder, in no order.
    pub(crate) fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, ArchiveResult<Vec<ListedFile>>> {
        Box::pin(self.list_as(folder, None, usize::MAX, Some))
    }

    /// At most `most` of what `keep` makes of the files whose names sort behind `after`.
    pub async fn list_as<T>(
        &self,
        folder: &str,
        after: Option<&str>,
        most: usize,
        keep: impl Fn(ListedFile) -> Option<T>,
    ) -> ArchiveResult<Vec<T>> {
        if let Some(reader) = &self.reader {
            let files = self.patiently(|| reader.list(folder, after)).await?;
            return Ok(files.into_iter().filter_map(keep).take(most).collect());
        }
        let list = || async {
            let (mut kept, mut failures, mut position) = (Vec::new(), 0, Position::default());
            let first = after.map(|name| self.locate(&format!("{folder}/{name}")));
            loop {
                let before = position.last.clone();
                let visit = |file| {
                    kept.extend(keep(file));
                    if kept.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                };
                let offset = before.as_ref().or(first.as_ref());
                let Err(error) = self.visit(folder, offset, &mut position, visit).await else {
                    return Ok(kept);
                };
                failures = if position.last == before { failures + 1 } else { 0 };
                let can_resume = position.last.is_some()
                    && !position.is_unordered
                    && !matches!(self.address.kind, StoreKind::Directory(_));
                if !can_resume || failures >= MAX_RESUMPTIONS {
                    return Err(error);
                }
                tokio::time::sleep(REREAD_PAUSE).await;
            }
        };
        self.patiently(list).await
    }

    async fn visit(
        &self,
        folder: &str,
        offset: Option<&Path>,
        position: &mut Position,
        mut visit: impl FnMut(ListedFile) -> ControlFlow<()>,
    ) -> ArchiveResult<()> {
        let ((credentials, client, _), place) =
            (self.in_time(folder, self.connect()).await??, self.locate(folder));
        let mut files = match offset {
            Some(offset) => client.list_with_offset(Some(&place), offset),
            None => client.list(Some(&place)),
        };
        let start = format!("{place}/");
        while let Some(file) = self.in_time(folder, files.next()).await? {
            let file = file.map_err(|error| failure(folder, &credentials, error))?;
            let path = file.location.as_ref().strip_prefix(&start).map(str::to_owned);
            position.is_unordered |= position.last.as_ref().is_some_and(|last| *last > file.location);
            position.last = Some(file.location);
            let (bytes, stored) = (file.size, file.last_modified);
            if path.is_some_and(|path| visit(ListedFile { path, bytes, stored }).is_break()) {
                break;
            }
        }
        Ok(())
    }

    /// The names of the folders right below one, sorted.
    pub(crate) async fn folders(&self, folder: &str) -> ArchiveResult<Vec<String>> {
        let list =
            async |client: Arc<dyn ObjectStore>, place: Path| client.list_with_delimiter(Some(&place)).await;
        let found = self.call(folder, list).await?.common_prefixes;
        let mut names = Vec::from_iter(found.iter().filter_map(|path| path.filename().map(str::to_owned)));
        names.sort();
        Ok(names)
    }

    pub(crate) async fn empty(&self, folder: &str) -> ArchiveResult<()> {
        let mut deleted = None;
        loop {
            let whole = |file: ListedFile| Some(format!("{folder}/{}", file.path));
            let paths = self.list_as(folder, None, DELETE_BATCH, whole).await?;
            let Some(first) = paths.first() else { return Ok(()) };
            if deleted.replace(first.clone()).is_some_and(|deleted| paths.contains(&deleted)) {
                let why = "objects are still there".to_owned();
                return Err(ArchiveError::Store { object: folder.to_owned(), why });
            }
            self.delete(paths).await?;
        }
    }
}
