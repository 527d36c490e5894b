//! Calendar months in UTC.

use chrono::{DateTime, Datelike, Months};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The current month and the twelve before it.
pub const MONTHS_KEPT: u32 = 13;

/// Counted from January 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Month(u32);

impl Month {
    pub fn of(unix_ms: u64) -> Month {
        let time = DateTime::from_timestamp_millis(unix_ms.try_into().unwrap_or(i64::MAX))
            .unwrap_or(DateTime::<chrono::Utc>::MAX_UTC);
        Month((time.year().min(9999) - 1970) as u32 * 12 + time.month0())
    }

    /// Parses `2026-03`.
    pub fn named(text: &str) -> Option<Month> {
        let (year, month) = text.trim().split_once('-')?;
        let (year, month): (u32, u32) = (year.parse().ok()?, month.parse().ok()?);
        ((1970..=9999).contains(&year) && (1..=12).contains(&month))
            .then(|| Month((year - 1970) * 12 + month - 1))
    }

    /// The months whose figures are known at that time, oldest first.
    pub fn kept_at(now_ms: u64) -> impl Iterator<Item = Month> {
        let last = Month::of(now_ms).0;
        (last.saturating_sub(MONTHS_KEPT - 1)..=last).map(Month)
    }

    pub(super) fn spanning(from_ms: u64, until_ms: u64) -> impl Iterator<Item = Month> {
        (Month::of(from_ms).0..=Month::of(until_ms).0).map(Month)
    }

    pub fn start_ms(self) -> u64 {
        DateTime::UNIX_EPOCH
            .checked_add_months(Months::new(self.0))
            .map_or(u64::MAX, |time| time.timestamp_millis() as u64)
    }

    /// How much of a period lies in this month.
    pub fn overlap_ms(self, from_ms: u64, until_ms: u64) -> u64 {
        until_ms.min(Month(self.0 + 1).start_ms()).saturating_sub(from_ms.max(self.start_ms()))
    }
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:02}", 1970 + self.0 / 12, self.0 % 12 + 1)
    }
}
