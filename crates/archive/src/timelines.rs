//! On which timeline each byte of a branch's log was written. Pure.

use quorate_model::{Lsn, Timeline};
use quorate_pg_files::wal;
use std::ops::Range;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timelines {
    /// Each earlier timeline with where it was left, oldest first.
    left: Vec<(Timeline, Lsn)>,
    current: Timeline,
}

impl Timelines {
    pub const FIRST: Timelines = Timelines { left: Vec::new(), current: Timeline(1) };

    /// From the history file of `current`.
    pub fn parse(current: Timeline, file: &[u8]) -> Option<Timelines> {
        let left = wal::parse_history(&String::from_utf8_lossy(file))?;
        let is_ordered = left.is_sorted_by_key(|(_, end)| *end) && left.last()?.0 < current;
        is_ordered.then_some(Timelines { left, current })
    }

    /// The history file of a timeline. A standby asks for every number, also for those of promotions that came to nothing.
    pub fn file(&self, of: Timeline) -> String {
        let earlier = self.left.iter().filter(|(timeline, _)| *timeline < of);
        earlier.map(|(timeline, end)| format!("{timeline}\t{end}\tno recovery target specified\n")).collect()
    }

    pub fn current(&self) -> Timeline {
        self.current
    }

    /// Each timeline with the log that was written on it, oldest first.
    pub fn ranges(&self) -> impl Iterator<Item = (Timeline, Range<Lsn>)> + '_ {
        let ends = self.left.iter().copied().chain([(self.current, Lsn(u64::MAX))]);
        ends.scan(Lsn(0), |start, (timeline, end)| Some((timeline, std::mem::replace(start, end)..end)))
    }

    /// The next timeline, and where it begins.
    pub fn after(&self, timeline: Timeline) -> Option<(Timeline, Lsn)> {
        self.ranges().find(|(later, _)| *later > timeline).map(|(later, range)| (later, range.start))
    }

    pub fn at(&self, lsn: Lsn) -> Timeline {
        self.left.get(self.left.partition_point(|(_, end)| *end <= lsn)).map_or(self.current, |left| left.0)
    }

    /// `None` for a timeline that is not in this history.
    pub fn end_of(&self, timeline: Timeline) -> Option<Lsn> {
        let index = self.left.binary_search_by_key(&timeline, |left| left.0).ok();
        index.map(|index| self.left[index].1).or((timeline == self.current).then_some(Lsn(u64::MAX)))
    }

    /// The history of a log that ends at `end`.
    pub fn until(&self, end: Lsn) -> Timelines {
        let current = self.at(Lsn(end.0.saturating_sub(1)));
        Timelines { left: self.left.iter().copied().filter(|left| left.0 < current).collect(), current }
    }

    /// Whether this history is `earlier` or has grown out of it.
    pub fn continues(&self, earlier: &Timelines) -> bool {
        let next = self.left.get(earlier.left.len()).map_or(self.current, |left| left.0);
        self.left.starts_with(&earlier.left) && next == earlier.current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fork_belongs_to_the_new_timeline_and_a_number_used_twice_is_another_history() {
        let of = |current, text: &str| Timelines::parse(Timeline(current), text.as_bytes());
        let (two, four) = (of(2, "1\t0/100\tx\n").unwrap(), of(4, "1\t0/100\tx\n\n2\t0/200\tx\n").unwrap());
        assert_eq!([0xFF, 0x100, 0x200].map(|lsn| four.at(Lsn(lsn)).0), [1, 2, 4]);
        assert_eq!((four.until(Lsn(0x200)), four.end_of(Timeline(3))), (two.clone(), None));
        assert_eq!(of(4, &four.file(Timeline(4))), Some(four.clone()));
        assert!(four.continues(&two) && four.continues(&Timelines::FIRST) && !two.continues(&four));
        assert!(
            !four.continues(&of(2, "1\t0/108\tx").unwrap())
                && !four.continues(&of(3, "1\t0/100\tx").unwrap())
        );
        assert_eq!([of(2, ""), of(2, "2\t0/1\tx"), of(3, "1\t0/9\tx\n2\t0/1\tx")], [None, None, None]);
    }
}
