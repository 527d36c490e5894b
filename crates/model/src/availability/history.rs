//! One database's interruptions: the latest singly, the older ones as totals by month.

use super::month::{MONTHS_KEPT, Month};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::AddAssign;

/// Interruptions that are kept singly for each database.
pub const MAX_INTERRUPTIONS: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InterruptionCause {
    /// The primary failed or was suspected, and one was elected.
    Failover,
    Switchover,
    /// The primary runs, but no voter can acknowledge a commit.
    NoVoter,
    /// The primary's disk is full or failing.
    Disk,
    /// The beginning is known only from a node's last sign of life.
    NodesStopped,
    QuorumLost,
    /// Read-only, until there is a second copy.
    ForcedRecovery,
    /// It sleeps, and clients have waited for it in vain. Since 0.9.
    Wake,
    /// The primary runs, but starts no backend for new sessions. Since 0.10.
    NoLogin,
}

impl InterruptionCause {
    pub fn name(self) -> &'static str {
        match self {
            Self::Failover => "failover",
            Self::Switchover => "switchover",
            Self::NoVoter => "no voter",
            Self::Disk => "disk",
            Self::NodesStopped => "nodes stopped",
            Self::QuorumLost => "quorum lost",
            Self::ForcedRecovery => "forced recovery",
            Self::Wake => "wake",
            Self::NoLogin => "no login",
        }
    }

    /// The cause of an interruption that began with `self` and went on with `later`: the first, unless the
    /// later one says more. Most nodes see a switchover only as an election.
    pub fn then(self, later: Self) -> Self {
        match (self, later) {
            (Self::ForcedRecovery, _) => self,
            (_, Self::ForcedRecovery | Self::QuorumLost) | (Self::Failover, Self::Switchover) => later,
            _ => self,
        }
    }
}

/// A period without commits, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    pub from_ms: u64,
    /// `None` while it lasts. In a report, `None` means that the node does not know the end.
    pub until_ms: Option<u64>,
    pub cause: InterruptionCause,
}

impl Interruption {
    pub fn end_ms(&self, now_ms: u64) -> u64 {
        self.until_ms.unwrap_or(now_ms).max(self.from_ms)
    }

    /// It is counted in each month that it touches.
    pub fn downtime(&self, month: Month, now_ms: u64) -> Downtime {
        let ms = month.overlap_ms(self.from_ms, self.end_ms(now_ms));
        Downtime { ms, interruptions: u64::from(ms > 0) }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downtime {
    pub ms: u64,
    pub interruptions: u64,
}

impl AddAssign for Downtime {
    fn add_assign(&mut self, other: Self) {
        self.ms += other.ms;
        self.interruptions += other.interruptions;
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct InterruptionLog {
    pub since_ms: u64,
    /// In order and disjoint.
    kept: Vec<Interruption>,
    totals: BTreeMap<Month, Downtime>,
    /// The end of the last interruption in `totals`. Earlier time is final: a repeated report would count twice.
    totals_until_ms: u64,
}

impl InterruptionLog {
    pub fn new(since_ms: u64) -> Self {
        InterruptionLog { since_ms, kept: Vec::new(), totals: BTreeMap::new(), totals_until_ms: 0 }
    }

    pub fn kept(&self) -> &[Interruption] {
        &self.kept
    }

    pub fn downtime(&self, month: Month, now_ms: u64) -> Downtime {
        let mut sum = self.totals.get(&month).copied().unwrap_or_default();
        self.kept.iter().for_each(|interruption| sum += interruption.downtime(month, now_ms));
        sum
    }

    /// Unites the report with what it overlaps. A report without an end belongs to the next interruption that
    /// ended, if there is one: a primary that was cut off tells its part long after the failover.
    pub fn record(&mut self, report: Interruption) {
        let from_ms = report.from_ms.max(self.since_ms).max(self.totals_until_ms);
        let until_ms = match report.until_ms {
            Some(until_ms) if until_ms < from_ms => return,
            Some(until_ms) => Some(until_ms),
            None if report.from_ms < self.totals_until_ms => return,
            None => self.kept.iter().filter_map(|known| known.until_ms).find(|until_ms| *until_ms > from_ms),
        };
        // Neighbours that merely touch stay apart, except that an end may meet the beginning of an open one.
        let first = self.kept.partition_point(|known| known.until_ms.is_some_and(|end| end <= from_ms));
        let last = self.kept.partition_point(|known| {
            until_ms.is_none_or(|end| known.from_ms < end || known.from_ms == end && known.until_ms.is_none())
        });
        let mut parts: Vec<Interruption> = self.kept.drain(first..last).collect();
        let place = parts.partition_point(|part| part.from_ms <= from_ms);
        parts.insert(place, Interruption { from_ms, until_ms, cause: report.cause });
        let united = parts.into_iter().reduce(|earlier, later| Interruption {
            from_ms: earlier.from_ms,
            until_ms: earlier.until_ms.max(later.until_ms),
            cause: earlier.cause.then(later.cause),
        });
        if let Some(united) = united.filter(|united| united.until_ms != Some(united.from_ms)) {
            self.kept.insert(first, united);
        }
        if self.kept.len() > MAX_INTERRUPTIONS {
            self.total_oldest();
        }
    }

    /// Ends the interruption that is open, if there is one.
    pub fn end(&mut self, at_ms: u64) {
        if let Some(open) = self.kept.last().copied().filter(|last| last.until_ms.is_none()) {
            self.record(Interruption { until_ms: Some(open.end_ms(at_ms)), ..open });
        }
    }

    fn total_oldest(&mut self) {
        let oldest = self.kept.remove(0);
        // Only the newest can be open, so the present does not matter.
        self.totals_until_ms = oldest.end_ms(0);
        for month in Month::spanning(oldest.from_ms, self.totals_until_ms) {
            *self.totals.entry(month).or_default() += oldest.downtime(month, 0);
        }
        while self.totals.len() > MONTHS_KEPT as usize {
            self.totals.pop_first();
        }
    }
}
