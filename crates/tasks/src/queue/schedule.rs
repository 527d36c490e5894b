//! Decides which waiting work begins. Pure: times are durations since the queue was made.

use super::kind::{WorkKind, WorkLimits};
use std::collections::BTreeMap;
use std::time::Duration;

/// Each kind has its own limit, so that a flood of one kind gets no other kind refused.
pub const MAX_WAITING_WORK: usize = 1_000;

/// The work of one kind, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkLoad {
    pub kind: WorkKind,
    pub waiting: usize,
    pub running: usize,
    pub longest_wait: Duration,
}

struct WaitingWork {
    since: Duration,
    rank: u64,
}

/// The work of one kind, by ticket number.
#[derive(Default)]
struct Line {
    waiting: BTreeMap<u64, WaitingWork>,
    /// When it gives up its place. Long work never does.
    running: BTreeMap<u64, Option<Duration>>,
}

#[derive(Default)]
pub(super) struct WorkSchedule {
    lines: BTreeMap<WorkKind, Line>,
    last_number: u64,
}

impl Line {
    fn places_held(&self, now: Duration) -> usize {
        self.running.values().filter(|turn_end| turn_end.is_none_or(|end| now < end)).count()
    }

    fn waiting_since(&self) -> Option<Duration> {
        self.waiting.values().next().map(|work| work.since)
    }
}

impl WorkSchedule {
    /// Returns the ticket's number, or `None` if the line is full. The lowest rank of a line begins first.
    pub fn add(&mut self, kind: WorkKind, rank: u64, now: Duration) -> Option<u64> {
        let line = self.lines.entry(kind).or_default();
        (line.waiting.len() < MAX_WAITING_WORK).then(|| {
            self.last_number += 1;
            line.waiting.insert(self.last_number, WaitingWork { since: now, rank });
            self.last_number
        })
    }

    pub fn remove(&mut self, kind: WorkKind, number: u64) {
        let line = self.lines.entry(kind).or_default();
        line.waiting.remove(&number);
        line.running.remove(&number);
    }

    /// Lets the next work begin, if any may, and returns its ticket's number.
    pub fn admit_next(&mut self, limits: WorkLimits, now: Duration) -> Option<u64> {
        let (&kind, _) = self.lines.iter().find(|(kind, line)| self.may_begin(**kind, line, limits, now))?;
        let line = self.lines.get_mut(&kind)?;
        let (&number, _) = line.waiting.iter().min_by_key(|(_, work)| work.rank)?;
        line.waiting.remove(&number);
        let turn = limits.turn_for(kind, line.running.len());
        line.running.insert(number, turn.map(|turn| now + turn));
        Some(number)
    }

    fn may_begin(&self, kind: WorkKind, line: &Line, limits: WorkLimits, now: Duration) -> bool {
        let Some(since) = line.waiting_since() else { return false };
        let rivals = self.lines.iter().filter(|(other, _)| kind.waits_for(**other));
        let taken: usize = rivals.map(|(_, line)| line.places_held(now)).sum();
        let is_starving = line.places_held(now) == 0 && now >= since + kind.patience();
        line.running.len() < limits.most_of(kind) && (taken < limits.places_for(kind) || is_starving)
    }

    /// The next moment at which time alone may let work begin.
    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.lines.values().find_map(Line::waiting_since)?;
        let moments = self.lines.iter().flat_map(|(kind, line)| {
            let turn_ends = line.running.values().flatten().copied();
            turn_ends.chain(line.waiting_since().map(|since| since + kind.patience()))
        });
        moments.filter(|moment| *moment > now).min()
    }

    pub fn load(&self, kind: WorkKind, now: Duration) -> WorkLoad {
        let line = self.lines.get(&kind);
        WorkLoad {
            kind,
            waiting: line.map_or(0, |line| line.waiting.len()),
            running: line.map_or(0, |line| line.running.len()),
            longest_wait: now.saturating_sub(line.and_then(Line::waiting_since).unwrap_or(now)),
        }
    }
}
