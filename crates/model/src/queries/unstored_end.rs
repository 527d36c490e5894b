//! Whether the backups of a dropped database hold its last commits. If not, only its kept data does.

use super::sleep::was_archived_before_sleep;
use crate::backups::{ArchiveLife, ArchiveNote, ArchiveRecord};
use crate::{BackupCommand, Command, Database, DatabaseId, NodeId, PartitionMap};

/// What the backups of a dropped database may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnstoredEnd {
    /// Nobody is known to have stored the end of its log where it can be restored. An undrop and another drop would.
    Whole,
    /// A voter has not stored its share, commits needed several voters, or the archive had been switched off.
    Part,
}

impl PartitionMap {
    /// Whether a dropped database was asleep, with commits that its archive may lack. Release 0.9 did not record that.
    pub fn slept_unarchived(&self, id: DatabaseId) -> bool {
        let sleeper = self.tenants.dropped.get(&id).filter(|kept| kept.record.is_asleep());
        let has_archive = self.backups.of(id).next().is_some();
        has_archive && sleeper.is_some_and(|kept| was_archived_before_sleep(&kept.facts) != Some(true))
    }

    /// When an archive ended, if it has every commit up to then.
    pub fn complete_until_ms(&self, record: &ArchiveRecord) -> Option<u64> {
        record.complete_until_ms().filter(|at_ms| {
            let id = record.id.database;
            let is_ended_by_drop = self.tenants.dropped.get(&id).is_some_and(|kept| kept.at_ms == *at_ms);
            !(is_ended_by_drop && self.slept_unarchived(id))
        })
    }

    /// The warning for a restore to the end of this archive, if its database may have had later commits.
    pub fn why_archive_is_behind(&self, record: &ArchiveRecord) -> Option<&'static str> {
        if record.life == ArchiveLife::Written {
            return None;
        }
        if record.handed_over().is_some() {
            return Some(
                "the archive ends at a switch of regions; later commits are in the other region's backups",
            );
        }
        let is_incomplete = self.complete_until_ms(record).is_none();
        is_incomplete.then_some("the archive has ended, and may lack the last commits before that")
    }

    /// Whether a dropped database is only a copy of the other region's. See [`Self::copy_end`].
    pub fn is_dropped_copy(&self, id: DatabaseId) -> bool {
        self.tenants.dropped.get(&id).is_some_and(|kept| kept.record.is_following())
    }

    /// The command that marks the archives of databases that [slept unarchived](Self::slept_unarchived), if any lacks the
    /// mark. It must precede a purge, which deletes the database's facts. The drop itself cannot set the mark, because
    /// stored log entries must keep their effect.
    pub fn mark_incomplete_archives(&self) -> Option<Command> {
        let sleepers = self.tenants.dropped.keys().filter(|id| self.slept_unarchived(**id));
        let marks: Vec<Command> = sleepers
            .flat_map(|id| self.backups.of(*id))
            .filter(|record| record.complete_until_ms() != self.complete_until_ms(record))
            .map(|record| Command::Backup(BackupCommand::Note(record.id, ArchiveNote::Failing(true))))
            .collect();
        (!marks.is_empty()).then_some(Command::Batch(marks))
    }

    /// A dropped database is purged with any of its nodes. This returns one on `node` whose backups lack commits that an
    /// undrop could still save.
    pub fn dropped_at_risk(&self, node: NodeId, is_up: impl Fn(NodeId) -> bool) -> Option<&Database> {
        let can_undrop = |database: &Database| {
            let members = database.members();
            let nodes = members.iter().filter_map(|member| database.node_of(*member));
            2 * nodes.filter(|node| is_up(*node)).count() > members.len()
        };
        let mut purged =
            self.tenants.dropped.values().filter(|kept| kept.has_copy_on(node)).map(|kept| &kept.record);
        purged.find(|database| {
            self.unstored_end(database.id) == Some(UnstoredEnd::Whole) && can_undrop(database)
        })
    }

    /// `None` also if it has no backups to rely on.
    pub fn unstored_end(&self, id: DatabaseId) -> Option<UnstoredEnd> {
        let kept = self.tenants.dropped.get(&id)?;
        let archives = || self.backups.of(id).filter(|record| !record.is_deleting());
        let mut contents = archives().filter_map(|record| record.contents.as_ref());
        contents.find(|held| held.base.is_some() || held.from_ms.is_some())?;
        // A copy's archive may lack the last commits. That blocks no purge, because the owner archives them.
        if kept.record.is_following() {
            return Some(UnstoredEnd::Part);
        }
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
            _ if kept.record.is_asleep() => match was_archived_before_sleep(&kept.facts) {
                Some(true) => None,
                // Release 0.9 recorded nothing before a sleep, so nothing shows that the commits were archived.
                Some(false) | None => Some(UnstoredEnd::Whole),
            },
            Some(voters) if voters.is_empty() => None,
            Some(voters) if *voters != current.voters => Some(UnstoredEnd::Part),
            None if current.k > 1 => Some(UnstoredEnd::Part),
            _ => Some(UnstoredEnd::Whole),
        }
    }
}
