//! A follower archives its copies. The same archive continues after a promotion, so the first commit after it already has a
//! base backup.

use crate::context::{BackupNode, CopyPosition, CopyPositions, KeptReplica, StoreLane};
use crate::requests::Backups;
use quorate_archive::archive::branch_name;
use quorate_archive::catalogue::Catalogue;
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::log::local::LocalLog;
use quorate_archive::names::{ObjectName, segment_end};
use quorate_archive::planner::RestoreTarget;
use quorate_archive::timelines::Timelines;
use quorate_model::backups::{ArchiveNote, ArchiveRecord};
use quorate_model::{Database, EventKind};

impl Backups {
    /// Copies of another region's databases are not archived before this call.
    pub fn locate_copies_by(&self, positions: CopyPositions) {
        let _ = self.0.copy_positions.set(positions);
    }
}

impl BackupNode {
    /// `None` unless the replica follows another region, and runs.
    pub fn copy_position(&self, kept: &KeptReplica, database: &Database) -> Option<CopyPosition> {
        let runs = database.is_following() && kept.instance.accepts_sql();
        self.copy_positions.get().filter(|_| runs)?(database, kept.instance.replica())
    }
}

/// At the primary after a forced failover: records whether the archive can go on (safety:archived-prefix).
pub async fn check_fork(
    node: &BackupNode,
    kept: &KeptReplica,
    database: &Database,
    record: &ArchiveRecord,
) -> Result<(), String> {
    // A forced failover empties the lineage, so its first entry is that promotion.
    let Some((promoted, present)) = database.lineage.first().zip(database.lineage.last()) else {
        return Ok(());
    };
    let compare = async {
        let Some(catalogue) = stored(node, database, record).await? else { return Ok(true) };
        let wal = kept.instance.paths().wal();
        let (segments, timeline) = (catalogue.segments, present.timeline);
        let log = quorate_tasks::spawn_blocking(move || LocalLog::open(wal, segments, timeline)).await;
        let log = log.map_err(|error| ArchiveError::Source(error.to_string()))??;
        // The promotion may have chosen a number that the lost region had used.
        ArchiveResult::Ok(
            catalogue.timelines.current() < promoted.timeline && is_prefix(&catalogue, &log.timelines),
        )
    };
    let is_prefix = compare.await.map_err(|error| error.to_string())?;
    let event = (!is_prefix).then(|| {
        let reason = "the archive has commits that the failover has lost, so a new one begins: no time from the \
                      failover to the end of its first base backup can be restored";
        (EventKind::ArchiveGap, reason.to_owned())
    });
    node.note(record.id, ArchiveNote::ForkChecked { is_prefix }, event).await
}

/// `None` if the branch was never begun.
async fn stored(
    node: &BackupNode,
    database: &Database,
    record: &ArchiveRecord,
) -> ArchiveResult<Option<Catalogue>> {
    let archive = node.archive_at(&record.place, StoreLane::Urgent)?;
    if record.contents.is_some() {
        archive.check_mounted().await?;
    }
    let name = branch_name(database.epoch.data_loss, record.unique);
    match archive.open(&name, node.keys_of(&record.place)?).await {
        Err(ArchiveError::Missing(_)) => Ok(None),
        branch => branch?.catalogue_for(&RestoreTarget::Latest).await.map(Some),
    }
}

/// Whether `history` has everything that the catalogue names.
fn is_prefix(catalogue: &Catalogue, history: &Timelines) -> bool {
    let archived = catalogue.timelines.current();
    let Some(fork) = history.end_of(archived).filter(|_| history.continues(&catalogue.timelines)) else {
        return false;
    };
    catalogue.objects.iter().all(|object| match object.name {
        ObjectName::Base(base) => base.end <= fork,
        ObjectName::Piece { to: lsn, .. } | ObjectName::Quiet { lsn, .. } | ObjectName::Point { lsn, .. } => {
            lsn <= fork
        }
        // The last segment of an earlier timeline is cut at its end.
        ObjectName::Segment(segment) | ObjectName::SegmentTime { segment, .. } => {
            segment.timeline < archived || segment_end(catalogue.segments, segment.start) <= fork
        }
        ObjectName::Pack(_) | ObjectName::History(_) => true,
    })
}
