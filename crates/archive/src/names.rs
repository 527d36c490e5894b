//! The names of a branch's objects. They say all that a restore is planned by, so a listing is the catalogue. Pure.

use chrono::{DateTime, NaiveDateTime, Utc};
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::wal::{self, Segments};
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// With microseconds, as PostgreSQL stamps commits.
pub type Moment = DateTime<Utc>;
/// The latest commit of log that holds none.
pub const NO_COMMIT: Moment = DateTime::UNIX_EPOCH;
const TIME_FORM: &str = "%Y%m%dT%H%M%S%.6fZ";

/// Limited to what a name can hold, whatever a machine's clock has said.
pub fn moment(unix_us: i64) -> Moment {
    const END_OF_9999_US: i64 = 253_402_300_799_999_999;
    DateTime::from_timestamp_micros(unix_us.clamp(0, END_OF_9999_US)).unwrap_or(NO_COMMIT)
}

pub fn segment_bytes(segments: Segments) -> u64 {
    segments.round_up(Lsn(1)).0
}

pub fn segment_start(segments: Segments, lsn: Lsn) -> Lsn {
    Lsn(lsn.0 - segments.offset(lsn))
}

pub fn segment_end(segments: Segments, lsn: Lsn) -> Lsn {
    segments.round_up(Lsn(lsn.0 + 1))
}

/// One file of `pg_wal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentId {
    pub start: Lsn,
    pub timeline: Timeline,
}

/// Ordered by how far the backup reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseId {
    /// A copy is consistent once it has replayed this far. It is the end of a record.
    pub end: Lsn,
    /// Replay begins here, on `timeline`.
    pub start: Lsn,
    pub timeline: Timeline,
    /// No commit before `end` is later.
    pub finished: Moment,
}

/// Stands for the name of a restore point, which is the tenant's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PointDigest([u8; 16]);

impl PointDigest {
    pub fn of(name: &[u8]) -> PointDigest {
        let digest = Sha256::digest(name);
        PointDigest(std::array::from_fn(|index| digest[index]))
    }
}

/// `latest` is the highest time of the commits that begin in the segment, up to the object's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectName {
    /// First, so that in a sorted list of deletions it precedes what it needs.
    Base(BaseId),
    Pack(Uuid),
    /// Whole, or sealed: cut where its timeline was left, with zeros behind.
    Segment(SegmentId),
    Piece {
        segment: SegmentId,
        from: Lsn,
        to: Lsn,
        latest: Moment,
    },
    History(Timeline),
    /// Empty, like those below. A segment's own name is PostgreSQL's.
    SegmentTime {
        segment: SegmentId,
        latest: Moment,
    },
    /// Every commit that was acknowledged by `at` lies before `lsn`.
    Quiet {
        lsn: Lsn,
        at: Moment,
    },
    /// The record of `pg_create_restore_point` ends at `lsn`.
    Point {
        lsn: Lsn,
        digest: PointDigest,
    },
}

impl ObjectName {
    pub fn has_content(&self) -> bool {
        !matches!(self, Self::SegmentTime { .. } | Self::Quiet { .. } | Self::Point { .. })
    }

    /// Without the endings of compression and encryption.
    pub fn path(&self, segments: Segments) -> String {
        let file = |segment: &SegmentId| segments.name(segment.timeline, segment.start);
        let time = |at: &Moment| at.format(TIME_FORM).to_string();
        match self {
            Self::Base(BaseId { end, start, timeline, finished }) => {
                format!("base/{}_{:08X}_{:016X}_{:016X}", time(finished), timeline.0, start.0, end.0)
            }
            Self::Pack(id) => format!("pack/{id}"),
            Self::Segment(segment) => format!("log/{}", file(segment)),
            Self::Piece { segment, from, to, latest } => {
                let [from, to] = [from, to].map(|lsn| lsn.since(segment.start));
                format!("log/{}_{from:08X}_{to:08X}_{}", file(segment), time(latest))
            }
            Self::History(timeline) => format!("log/{}", wal::history_name(*timeline)),
            Self::SegmentTime { segment, latest } => format!("index/{}_{}", file(segment), time(latest)),
            Self::Quiet { lsn, at } => format!("index/quiet_{:016X}_{}", lsn.0, time(at)),
            Self::Point { lsn, digest } => format!("index/point_{:016X}_{}", lsn.0, hex::encode(digest.0)),
        }
    }

    /// `None` for everything that [`ObjectName::path`] does not give. Such objects are neither used nor deleted.
    pub fn parse(path: &str, segments: Segments) -> Option<ObjectName> {
        // Leaves room for sums.
        let lsn = |text| u64::from_str_radix(text, 16).ok().filter(|number| number >> 62 == 0).map(Lsn);
        let time = |text| Some(NaiveDateTime::parse_from_str(text, TIME_FORM).ok()?.and_utc());
        let segment = |text| {
            let start = segments.number_of_file(text)?.checked_mul(segment_bytes(segments))?;
            (start >> 62 == 0)
                .then_some(SegmentId { start: Lsn(start), timeline: wal::timeline_of_file(text)? })
        };
        let (folder, rest) = path.split_once('/')?;
        let name = match (folder, Vec::from_iter(rest.split('_')).as_slice()) {
            ("base", &[finished, timeline, start, end]) => {
                let timeline = Timeline(u32::from_str_radix(timeline, 16).ok()?);
                Self::Base(BaseId { end: lsn(end)?, start: lsn(start)?, timeline, finished: time(finished)? })
            }
            ("pack", &[id]) => Self::Pack(id.parse().ok()?),
            ("log", &[file]) if file.ends_with(".history") => Self::History(wal::timeline_of_file(file)?),
            ("log", &[file]) => Self::Segment(segment(file)?),
            ("log", &[file, from, to, latest]) => {
                let (segment, from, to) = (segment(file)?, lsn(from)?.0, lsn(to)?.0);
                (from < to && to <= segment_bytes(segments)).then_some(())?;
                let [from, to] = [from, to].map(|offset| Lsn(segment.start.0 + offset));
                Self::Piece { segment, from, to, latest: time(latest)? }
            }
            ("index", &["quiet", end, at]) => Self::Quiet { lsn: lsn(end)?, at: time(at)? },
            ("index", &["point", end, digest]) => Self::Point {
                lsn: lsn(end)?,
                digest: PointDigest(hex::decode(digest).ok()?.try_into().ok()?),
            },
            ("index", &[file, latest]) => {
                Self::SegmentTime { segment: segment(file)?, latest: time(latest)? }
            }
            _ => return None,
        };
        (name.path(segments) == path).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{any_archive, config, segments};
    use proptest::prelude::*;

    #[test]
    fn the_names_in_buckets_stay_as_they_are() {
        let segment = SegmentId { start: Lsn(0x1_0030_0000), timeline: Timeline(2) };
        let (from, to, latest) = (Lsn(0x1_0030_0028), Lsn(0x1_0030_1000), moment(1_797_602_531_000_007));
        let base = BaseId { end: to, start: from, timeline: Timeline(2), finished: latest };
        for (name, path) in [
            (ObjectName::Segment(segment), "log/000000020000000100000003"),
            (
                ObjectName::Piece { segment, from, to, latest },
                "log/000000020000000100000003_00000028_00001000_20261218T140211.000007Z",
            ),
            (
                ObjectName::Base(base),
                "base/20261218T140211.000007Z_00000002_0000000100300028_0000000100301000",
            ),
        ] {
            assert_eq!(name.path(segments()), path);
        }
    }

    proptest! {
        #![proptest_config(config())]
        #[test]
        fn names_are_read_back_and_altered_ones_are_not_mistaken(
            archive in any_archive(), at in 0..80usize, with in "[0-9A-Fa-f_./+ä-]{0,3}",
        ) {
            for object in archive.objects {
                let mut path = object.name.path(segments());
                prop_assert_eq!(ObjectName::parse(&path, segments()), Some(object.name));
                let at = at % path.len();
                path.replace_range(at..=at, &with);
                let altered = ObjectName::parse(&path, segments());
                prop_assert!(altered.is_none_or(|name| name.path(segments()) == path));
            }
        }
    }
}
