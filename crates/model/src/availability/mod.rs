//! When each database could not commit, and why. See docs/availability.md.
//!
//! Nodes tell what they saw, and the map keeps the union. So a report may come late, twice, or from several
//! nodes.

mod history;
mod month;
#[cfg(test)]
mod tests;

pub use history::{Downtime, Interruption, InterruptionCause, MAX_INTERRUPTIONS};
pub use month::{MONTHS_KEPT, Month};

use crate::shared::ChunkedMap;
use crate::{Database, DatabaseId, ServerId};
use history::InterruptionLog;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AvailabilityCommand {
    /// Measuring begins. Only the first has an effect.
    Begin {
        now_ms: u64,
    },
    Record(Vec<(DatabaseId, Interruption)>),
}

/// Empty until all nodes run release 0.6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Availability {
    since_ms: Option<u64>,
    /// A database that is older than `since_ms` has no entry until it is interrupted.
    databases: ChunkedMap<DatabaseId, Arc<InterruptionLog>>,
    /// What dropped databases add to their server's figures.
    dropped: ChunkedMap<ServerId, Arc<BTreeMap<Month, MonthFigures>>>,
}

/// One month of a database, or the sum of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MonthFigures {
    pub measured_ms: u64,
    pub down: Downtime,
}

impl MonthFigures {
    /// The share of the time in which a commit was possible. `None` if nothing was measured.
    pub fn ratio(&self) -> Option<f64> {
        let available_ms = self.measured_ms.saturating_sub(self.down.ms);
        (self.measured_ms > 0).then(|| available_ms as f64 / self.measured_ms as f64)
    }
}

impl AddAssign for MonthFigures {
    fn add_assign(&mut self, other: Self) {
        self.measured_ms += other.measured_ms;
        self.down += other.down;
    }
}

impl Availability {
    pub fn is_measured(&self) -> bool {
        self.since_ms.is_some()
    }

    /// Oldest first. Only the last may be without an end.
    pub fn interruptions(&self, database: DatabaseId) -> &[Interruption] {
        self.databases.get(&database).map_or(&[], |log| log.kept())
    }

    /// The interruption that has not ended.
    pub fn ongoing(&self, database: DatabaseId) -> Option<Interruption> {
        self.interruptions(database).last().copied().filter(|last| last.until_ms.is_none())
    }

    pub fn figures(&self, database: &Database, month: Month, now_ms: u64) -> MonthFigures {
        let Some(since_ms) = self.measured_since(database) else { return MonthFigures::default() };
        let down = self.databases.get(&database.id).map(|log| log.downtime(month, now_ms));
        MonthFigures { measured_ms: month.overlap_ms(since_ms, now_ms), down: down.unwrap_or_default() }
    }

    /// The figures of a server's databases that no longer exist.
    pub fn dropped_figures(&self, server: ServerId, month: Month) -> MonthFigures {
        self.dropped.get(&server).and_then(|months| months.get(&month)).copied().unwrap_or_default()
    }

    /// Whether a report would change anything.
    pub fn lacks(&self, database: &Database, report: Interruption) -> bool {
        self.changed_log(database, report).is_some()
    }

    fn measured_since(&self, database: &Database) -> Option<u64> {
        let exists = database.is_in_service();
        self.databases.get(&database.id).map(|log| log.since_ms).or(self.since_ms).filter(|_| exists)
    }

    fn changed_log(&self, database: &Database, report: Interruption) -> Option<InterruptionLog> {
        let empty = InterruptionLog::new(self.measured_since(database)?);
        let known = self.databases.get(&database.id).map_or(&empty, Arc::as_ref);
        let mut log = known.clone();
        log.record(report);
        // A database that sleeps has no primary to report the end.
        if database.is_asleep() {
            log.end(report.from_ms);
        }
        (log != *known).then_some(log)
    }

    pub(crate) fn begin(&mut self, now_ms: u64) {
        self.since_ms.get_or_insert(now_ms);
    }

    pub(crate) fn add_database(&mut self, database: DatabaseId, now_ms: u64) {
        if self.is_measured() {
            self.databases.insert(database, Arc::new(InterruptionLog::new(now_ms)));
        }
    }

    pub(crate) fn record(&mut self, database: &Database, report: Interruption) {
        if let Some(log) = self.changed_log(database, report) {
            self.databases.insert(database.id, Arc::new(log));
        }
    }

    /// For a database that falls asleep before its primary's last report has arrived.
    pub(crate) fn end(&mut self, database: &Database, now_ms: u64) {
        if let Some(open) = self.ongoing(database.id) {
            self.record(database, Interruption { until_ms: Some(open.end_ms(now_ms)), ..open });
        }
    }

    /// Keeps the totals of a database whose drop begins, so that a drop does not improve its server's past.
    pub(crate) fn retire(&mut self, database: &Database, now_ms: u64) {
        if self.measured_since(database).is_none() {
            return;
        }
        let sum = |month| {
            let mut figures = self.dropped_figures(database.server, month);
            figures += self.figures(database, month, now_ms);
            (figures.measured_ms > 0).then_some((month, figures))
        };
        let months = Month::kept_at(now_ms).filter_map(sum).collect();
        self.dropped.insert(database.server, Arc::new(months));
    }

    pub(crate) fn forget_database(&mut self, database: DatabaseId) {
        self.databases.remove(&database);
    }

    pub(crate) fn forget_server(&mut self, server: ServerId) {
        self.dropped.remove(&server);
    }
}

/// Year, month and day of a count of days since 1970-01-01.
#[deprecated(note = "use `chrono::NaiveDate`")]
pub fn civil_date(days: u64) -> (u64, u64, u64) {
    use chrono::{Datelike, Days, NaiveDate};
    let date = NaiveDate::default().checked_add_days(Days::new(days)).unwrap_or(NaiveDate::MAX);
    (date.year().unsigned_abs().into(), date.month().into(), date.day().into())
}
