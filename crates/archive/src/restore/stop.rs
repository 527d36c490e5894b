//! Turns a plan's rule for stopping into the end of a record.

use super::log_reader::ArchivedLogReader;
use crate::branch::Branch;
use crate::catalogue::Catalogue;
use crate::error::ArchiveResult;
use crate::log::walker::{RecordKind, WalkedRecord};
use crate::names::{segment_bytes, segment_start};
use crate::planner::{RestorePlan, StopRule};
use quorate_model::Lsn;
use std::sync::Arc;

pub async fn find(branch: &Branch, catalogue: &Arc<Catalogue>, plan: &RestorePlan) -> ArchiveResult<Lsn> {
    let floor = plan.base.end;
    let limit = match plan.stop {
        StopRule::By(limit) => limit,
        StopRule::BeforeCommit { time, from, limit } => {
            let (mut reader, mut found) =
                (ArchivedLogReader::new(branch, catalogue.clone(), from..limit), None);
            let is_later = |record: &WalkedRecord| {
                record.before >= floor && matches!(record.kind, RecordKind::Commit(at) if at > time)
            };
            while found.is_none()
                && reader
                    .next(|record| found = found.or(is_later(&record).then_some(record.before)))
                    .await?
                    .is_some()
            {}
            match found {
                Some(end) => return Ok(end),
                None => limit,
            }
        }
    };
    // A long record may reach over many segments, and then none ends in them.
    let (segments, mut back) = (branch.facts.segments, 1);
    loop {
        let from = segment_start(segments, Lsn(limit.0.saturating_sub(back)).max(floor));
        let mut reader = ArchivedLogReader::new(branch, catalogue.clone(), from..limit);
        while reader.next(|_| ()).await?.is_some() {}
        if reader.whole_until() > from || from <= floor {
            return Ok(reader.whole_until().max(floor));
        }
        back = 2 * back + segment_bytes(segments);
    }
}
