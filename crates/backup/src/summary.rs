//! What a branch's catalogue means for an operator: the times that can be restored, and the gaps between. Pure.

use chrono::TimeDelta;
use quorate_archive::catalogue::{Catalogue, StoredObject};
use quorate_archive::names::{BaseId, Moment, ObjectName};
use quorate_model::Lsn;
use quorate_model::backups::{ArchiveContents, BaseNote, LogGap, MAX_NOTED_GAPS};
use std::ops::Range;

/// A stretch of a branch's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreWindow {
    /// No time and no position within it can be restored.
    pub is_gap: bool,
    pub from: Moment,
    /// `None` for a gap that no base backup follows yet.
    pub until: Option<Moment>,
    /// Of a gap, the log that is lost.
    pub log: Range<Lsn>,
    pub bases: usize,
    /// Its log, and the packs that were stored for its bases.
    pub stored_bytes: u64,
}

pub fn unix_ms_of(time: Moment) -> u64 {
    u64::try_from(time.timestamp_millis()).unwrap_or(0)
}

pub fn span(ms: u64) -> TimeDelta {
    TimeDelta::try_milliseconds(i64::try_from(ms).unwrap_or(i64::MAX)).unwrap_or(TimeDelta::MAX)
}

pub fn note_of(base: BaseId) -> BaseNote {
    BaseNote { finished_ms: unix_ms_of(base.finished), end: base.end }
}

/// Oldest first. Log before the first base backup is neither.
pub fn windows(catalogue: &Catalogue) -> Vec<RestoreWindow> {
    let (mut all, mut counted) = (Vec::<RestoreWindow>::new(), None);
    for run in &catalogue.runs {
        let first = run.bases.first();
        match all.last_mut() {
            Some(gap) if gap.is_gap => {
                (gap.log.end, gap.until) = (run.range.start, first.map(|base| base.finished))
            }
            Some(last) => {
                let (from, log) = (last.until.unwrap_or(last.from), last.log.end..run.range.start);
                all.push(RestoreWindow {
                    is_gap: true,
                    from,
                    until: first.map(|base| base.finished),
                    log,
                    bases: 0,
                    stored_bytes: 0,
                });
            }
            None => {}
        }
        // A base is stored after its packs.
        let stored = catalogue
            .bases()
            .filter(|(base, _)| run.bases.contains(base))
            .map(|(_, object)| object.stored)
            .max();
        let is_own = |object: &&StoredObject| {
            matches!(object.name, ObjectName::Pack(_) | ObjectName::Base(_))
                && counted < Some(object.stored)
                && Some(object.stored) <= stored
        };
        let log = catalogue.extents(&run.range).iter().map(|extent| &extent.object);
        let stored_bytes =
            catalogue.objects.iter().filter(is_own).chain(log).map(|object| object.bytes).sum();
        counted = counted.max(stored);
        all.extend(first.map(|base| RestoreWindow {
            stored_bytes,
            is_gap: false,
            from: base.finished,
            until: Some(run.until.max(base.finished)),
            log: base.end..run.range.end,
            bases: run.bases.len(),
        }));
    }
    all
}

/// `current` is the branch of `data_loss`, and `older` are the others.
pub fn contents(data_loss: u64, current: &Catalogue, older: &[Catalogue]) -> ArchiveContents {
    let gap = |window: RestoreWindow| LogGap {
        from: window.log.start,
        to: window.log.end,
        from_ms: unix_ms_of(window.from),
        until_ms: window.until.map(unix_ms_of),
    };
    let mut gaps = Vec::from_iter(windows(current).into_iter().filter(|window| window.is_gap).map(gap));
    gaps.drain(..gaps.len().saturating_sub(MAX_NOTED_GAPS));
    let all = || older.iter().chain([current]);
    ArchiveContents {
        data_loss,
        base: current.usable_base().map(note_of),
        // Rounded up, so that it can be restored as it is shown.
        from_ms: all().flat_map(windows).map(|window| unix_ms_of(window.from) + 1).min(),
        gaps,
        stored_bytes: all().flat_map(|catalogue| &catalogue.objects).map(|object| object.bytes).sum(),
    }
}

/// Whether the map should hear of it. A cluster whose databases only grow a little writes no entry.
pub fn is_news(known: Option<&ArchiveContents>, found: &ArchiveContents) -> bool {
    known.is_none_or(|known| {
        known.stored_bytes.abs_diff(found.stored_bytes) > known.stored_bytes / 10
            || *found != ArchiveContents { stored_bytes: found.stored_bytes, ..known.clone() }
    })
}
