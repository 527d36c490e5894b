//! Quantities as people read them, for the console and for terminals.

/// Three digits at most, and no decimals that are zero.
pub fn number(value: f64) -> String {
    let decimals = if value.abs() < 10.0 { 2 } else { usize::from(value.abs() < 100.0) };
    let text = format!("{value:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

/// In powers of 1,024, like the sizes in settings and in PostgreSQL.
pub fn bytes(bytes: f64) -> String {
    let power = (0..5).find(|power| bytes < 1_000.0 * 1_024f64.powi(*power)).unwrap_or(5);
    format!(
        "{} {}",
        number(bytes / 1_024f64.powi(power)),
        ["B", "kB", "MB", "GB", "TB", "PB"][power as usize]
    )
}

pub fn duration(ms: f64) -> String {
    match ms / 1e3 {
        ..1.0 => format!("{} ms", number(ms)),
        seconds @ ..120.0 => format!("{} s", number(seconds)),
        seconds @ ..7_200.0 => format!("{:.0} min", seconds / 60.0),
        seconds @ ..172_800.0 => format!("{:.0} h", seconds / 3_600.0),
        seconds => format!("{:.0} d", seconds / 86_400.0),
    }
}

/// `2026-12-18 14:02:11` for a time of a statement's result. `None` for other text.
pub fn time(iso8601: &str) -> Option<String> {
    let time = chrono::DateTime::parse_from_rfc3339(iso8601).ok()?.to_utc();
    Some(time.format("%Y-%m-%d %H:%M:%S").to_string())
}

/// For the beginning of a range, so that what is shown lies within it.
pub fn time_rounded_up(iso8601: &str) -> Option<String> {
    time(&(chrono::DateTime::parse_from_rfc3339(iso8601).ok()? + chrono::TimeDelta::seconds(1)).to_rfc3339())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_short() {
        assert_eq!([0.0, 999.0, 1_536.0, 3e9].map(bytes), ["0 B", "999 B", "1.5 kB", "2.79 GB"]);
        assert_eq!([0.25, 100.0, 61_000.0, 9e6].map(duration), ["0.25 ms", "100 ms", "61 s", "2 h"]);
        assert_eq!(
            ["2026-12-18T14:02:11.500Z", "soon"].map(time),
            [Some("2026-12-18 14:02:11".to_owned()), None]
        );
    }
}
