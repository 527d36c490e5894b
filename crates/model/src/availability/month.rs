//! Calendar months in UTC, without a calendar library (Howard Hinnant, "chrono-Compatible Low-Level Date
//! Algorithms").

use serde::{Deserialize, Serialize};
use std::fmt;

/// The current month and the twelve before it.
pub const MONTHS_KEPT: u32 = 13;
const DAY_MS: u64 = 86_400_000;
/// Days from 1 March of year 0 to 1970-01-01.
const EPOCH_DAY: u64 = 719_468;

/// Counted from January 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Month(u32);

impl Month {
    pub fn of(unix_ms: u64) -> Month {
        let (year, month, _) = civil_date(unix_ms / DAY_MS);
        Month(((year.min(9999) - 1970) * 12 + month - 1) as u32)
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
        // Years begin in March here, so that the leap day is last.
        let months = 1970 * 12 + u64::from(self.0) - 2;
        let (year, month) = (months / 12, months % 12);
        (year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 - EPOCH_DAY) * DAY_MS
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

/// Year, month and day of a count of days since 1970-01-01, by counting eras of 400 years.
pub fn civil_date(days: u64) -> (u64, u64, u64) {
    let days = days + EPOCH_DAY;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;
    let month = if shifted_month < 10 { shifted_month + 3 } else { shifted_month - 9 };
    (era * 400 + year_of_era + u64::from(month <= 2), month, day)
}
