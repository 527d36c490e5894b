//! Unix milliseconds as ISO 8601 in UTC.

use chrono::{DateTime, SecondsFormat, Utc};

/// `2026-03-01T07:05:09.042Z`
pub fn iso8601(unix_ms: u64) -> String {
    let time = unix_ms.try_into().ok().and_then(DateTime::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_dates_including_leap_days() {
        for (ms, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (1_772_348_709_042, "2026-03-01T07:05:09.042Z"),
        ] {
            assert_eq!(iso8601(ms), expected);
        }
    }
}
