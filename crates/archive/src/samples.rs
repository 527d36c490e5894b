//! Made-up archives for the tests of the pure parts, with the truth that they were made from.

use crate::catalogue::{Catalogue, StoredObject};
use crate::names::{BaseId, Moment, NO_COMMIT, ObjectName, SegmentId, moment, segment_end, segment_start};
use crate::retention::PacksOfBases;
use crate::timelines::Timelines;
use proptest::prelude::*;
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::wal::Segments;
use std::ops::Range;
use uuid::Uuid;

const UNIT_BYTES: u64 = 4096;

pub fn segments() -> Segments {
    Segments::of(256 * UNIT_BYTES).unwrap()
}

pub fn second(number: i64) -> Moment {
    moment((1_797_000_000 + number) * 1_000_000)
}

pub fn config() -> ProptestConfig {
    ProptestConfig { failure_persistence: None, ..ProptestConfig::default() }
}

#[derive(Clone, Copy, Debug)]
pub enum MadeStep {
    /// A commit, and this many 256ths of a segment.
    Write(u64),
    /// The same, but the log up to the next segment's end never arrives.
    Lose,
    Base,
    Quiet,
    Promote,
    /// The clock is set forward by so many seconds.
    Jump(i64),
}

#[derive(Clone, Debug)]
pub struct MadeArchive {
    pub objects: Vec<StoredObject>,
    pub timelines: Timelines,
    pub packs: PacksOfBases,
    /// Where each begins.
    pub commits: Vec<(Lsn, Moment)>,
    pub now: Moment,
    lost: Vec<Range<Lsn>>,
    end: Lsn,
    /// The current segment has pieces up to here.
    archived: Lsn,
}

pub fn any_archive() -> impl Strategy<Value = MadeArchive> {
    use MadeStep::*;
    let step = prop_oneof![
        8 => (1..400u64).prop_map(Write), 1 => Just(Lose), 3 => Just(Base), 2 => Just(Quiet), 1 => Just(Promote),
    ];
    prop::collection::vec(step, 1..40).prop_map(|steps| MadeArchive::of(&steps))
}

impl MadeArchive {
    pub fn of(steps: &[MadeStep]) -> MadeArchive {
        let start = segment_end(segments(), Lsn(0));
        let (objects, packs, commits, lost) = Default::default();
        let (timelines, now) = (Timelines::FIRST, second(0));
        let mut sample =
            MadeArchive { objects, timelines, packs, commits, now, lost, end: start, archived: start };
        for step in steps {
            sample.now += chrono::TimeDelta::seconds(10);
            sample.take(*step);
        }
        sample
    }

    fn take(&mut self, step: MadeStep) {
        let (timeline, end, now) = (self.timelines.current(), self.end, self.now);
        match step {
            MadeStep::Write(units) => {
                self.commits.push((end, now));
                self.end.0 += units * UNIT_BYTES;
                while segment_end(segments(), self.archived) <= self.end {
                    self.close_segment();
                    self.archived = segment_end(segments(), self.archived);
                }
                if self.archived < self.end {
                    let (segment, latest) = self.open_segment();
                    self.store(ObjectName::Piece { segment, from: self.archived, to: self.end, latest });
                    self.archived = self.end;
                }
            }
            MadeStep::Lose => {
                self.commits.push((end, now));
                self.end = segment_end(segments(), segment_end(segments(), end));
                self.lost.push(end..self.end);
                self.archived = self.end;
            }
            MadeStep::Base => {
                let start = self.commits.last().map_or(end, |commit| commit.0);
                let base = BaseId { end, start, timeline: self.timelines.at(start), finished: now };
                // It shares a pack with the one before.
                let count = self.packs.len() as u128;
                self.store(ObjectName::Pack(Uuid::from_u128(count)));
                self.packs.insert(base, Some([count.saturating_sub(1), count].map(Uuid::from_u128).into()));
                self.store(ObjectName::Base(base));
            }
            MadeStep::Jump(seconds) => self.now += chrono::TimeDelta::seconds(seconds),
            MadeStep::Quiet => self.store(ObjectName::Quiet { lsn: end, at: now }),
            MadeStep::Promote => {
                self.archived = segment_start(segments(), end);
                if self.archived < end {
                    self.close_segment();
                }
                let (next, file) = (Timeline(timeline.0 + 2), self.timelines.file(timeline));
                self.timelines =
                    Timelines::parse(next, format!("{file}{timeline}\t{end}\tx").as_bytes()).unwrap();
                self.store(ObjectName::History(next));
            }
        }
    }

    fn open_segment(&self) -> (SegmentId, Moment) {
        let start = segment_start(segments(), self.archived);
        let within = self.commits.iter().filter(|commit| segment_start(segments(), commit.0) == start);
        let latest = within.map(|commit| commit.1).max().unwrap_or(NO_COMMIT);
        (SegmentId { start, timeline: self.timelines.current() }, latest)
    }

    fn close_segment(&mut self) {
        let (segment, latest) = self.open_segment();
        self.store(ObjectName::SegmentTime { segment, latest });
        self.store(ObjectName::Segment(segment));
    }

    fn store(&mut self, name: ObjectName) {
        if self.objects.iter().all(|object| object.name != name) {
            self.objects.push(StoredObject { name, bytes: 1, stored: self.now });
        }
    }

    pub fn catalogue(&self) -> Catalogue {
        Catalogue::new(segments(), self.timelines.clone(), self.objects.clone())
    }

    /// At and between all steps.
    pub fn times(&self) -> impl Iterator<Item = Moment> {
        (0..).step_by(5).map(second).take_while(|time| *time <= self.now + chrono::TimeDelta::seconds(5))
    }

    pub fn holds(&self, range: Range<Lsn>) -> bool {
        range.end <= self.end
            && self.lost.iter().all(|lost| lost.end <= range.start || range.end <= lost.start)
    }
}
