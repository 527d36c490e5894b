//! Whether the backups of a dropped database hold its last commits. If not, only its kept data does.

use crate::backups::ArchiveLife;
use crate::{DatabaseId, PartitionMap};

/// What the backups of a dropped database may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnstoredEnd {
    /// Nobody has stored the end of its log where it can be restored. An undrop and another drop would.
    Whole,
    /// A voter has not stored its share, commits needed several voters, or the archive had been switched off.
    Part,
}

impl PartitionMap {
    /// `None` also if it has no backups to rely on.
    pub fn unstored_end(&self, id: DatabaseId) -> Option<UnstoredEnd> {
        let kept = self.tenants.dropped.get(&id)?;
        let archives = || self.backups.of(id).filter(|record| !record.is_deleting());
        let mut contents = archives().filter_map(|record| record.contents.as_ref());
        contents.find(|held| held.base.is_some() || held.from_ms.is_some())?;
        let ended_by_drop = archives().filter_map(|record| match &record.life {
            ArchiveLife::Ended { at_ms, unfinished, .. } if *at_ms == kept.at_ms => {
                Some((record, unfinished))
            }
            _ => None,
        });
        let Some((last, unfinished)) = ended_by_drop.last() else { return Some(UnstoredEnd::Part) };
        let current = &kept.record.current;
        match unfinished {
            // Only what lies before a gap, a forced recovery or this archive can be restored.
            _ if last.contents_of(&kept.record).is_none_or(|held| held.base.is_none()) => {
                Some(UnstoredEnd::Whole)
            }
            Some(voters) if voters.is_empty() => None,
            Some(voters) if *voters != current.voters => Some(UnstoredEnd::Part),
            None if current.k > 1 => Some(UnstoredEnd::Part),
            _ => Some(UnstoredEnd::Whole),
        }
    }
}
