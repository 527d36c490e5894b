//! The archives that a store holds, and which of them had each name.

use super::request::at_ms;
use crate::sources::ForeignArchive;
use crate::{ArchiveSource, Backups, DatabaseDescription};
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::planner::RestoreTarget;
use std::collections::BTreeSet;

pub struct StoredArchive {
    pub source: ArchiveSource,
    pub description: DatabaseDescription,
}

#[derive(Default)]
pub struct StoredArchives {
    pub open: Vec<StoredArchive>,
    /// With their folders.
    pub unreadable: Vec<(String, ArchiveError)>,
}

impl Backups {
    pub async fn stored(
        &self,
        foreign: &ForeignArchive,
        server: Option<&str>,
        database: Option<&str>,
    ) -> ArchiveResult<StoredArchives> {
        let mut all = StoredArchives::default();
        for (folder, source) in self.discover(foreign, server, database).await? {
            let describe = async {
                let source = source?;
                let description = self.description(&source).await?;
                let complete_until = description.ended_ms.filter(|_| description.is_complete).map(at_ms);
                Ok(StoredArchive { source: ArchiveSource { complete_until, ..source }, description })
            };
            match describe.await {
                Ok(found) if foreign.cluster.as_ref().is_some_and(|id| *id != found.description.cluster) => {}
                Ok(found) => all.open.push(found),
                Err(error) => all.unreadable.push((folder, error)),
            }
        }
        Ok(all)
    }
}

/// Those of one name whose database may have had it at the target. A replaced one may lack the mark of its end.
pub fn current_at<'a>(archives: &[&'a StoredArchive], target: &RestoreTarget) -> Vec<&'a StoredArchive> {
    let mut found = archives.to_vec();
    if let RestoreTarget::Time(time) = target {
        found.retain(|archive| archive.description.ended_ms.is_none_or(|ms| at_ms(ms) >= *time));
    } else {
        found.retain(|archive| archive.description.ended_ms.is_none());
        let replaced = BTreeSet::from_iter(found.iter().flat_map(|archive| &archive.description.replaces));
        found.retain(|archive| !replaced.contains(&archive.source.place.folder));
    }
    found
}
