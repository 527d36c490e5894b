//! Reads the point of a restore, as people write it. Pure.

use crate::language::cursor::TokenCursor;
use chrono::{DateTime, NaiveDateTime, TimeDelta};
use quorate_archive::names::Moment;
use quorate_archive::planner::RestoreTarget;
use quorate_backup::restore_plan::{FORMS, RestorePoint};
use quorate_model::SqlError;

/// Reads what follows `AS`.
pub fn read_point(cursor: &mut TokenCursor<'_>) -> Result<RestorePoint, SqlError> {
    cursor.keyword("OF")?;
    if cursor.accept("LATEST") {
        return Ok(RestorePoint::At(RestoreTarget::Latest));
    }
    if cursor.accept("NAME") {
        return Ok(RestorePoint::At(RestoreTarget::Name(
            cursor.public_text("the restore point's name, in quotes")?,
        )));
    }
    let _ = cursor.accept("TIMESTAMP") || cursor.accept("TIMESTAMPTZ");
    let (is_position, at) = (cursor.accept("LSN"), cursor.at());
    let text = cursor.public_text("a point in quotes, or LATEST").map_err(|error| error.hint(FORMS))?;
    let point =
        parse(&text).filter(|point| !is_position || matches!(point, RestorePoint::At(RestoreTarget::Lsn(_))));
    point.ok_or_else(|| {
        SqlError::invalid_time(format!("{text:?} is no time and no position")).at(at).hint(FORMS)
    })
}

/// What does not look like a time or a position is a name.
fn parse(given: &str) -> Option<RestorePoint> {
    let text = given.trim().to_ascii_lowercase();
    if let Some(span) = text.strip_suffix(" ago") {
        return TimeDelta::from_std(humantime::parse_duration(span.trim()).ok()?).ok().map(RestorePoint::Ago);
    }
    Some(RestorePoint::At(match text.to_ascii_uppercase().parse() {
        _ if text == "latest" || text == "now" => RestoreTarget::Latest,
        Ok(lsn) => RestoreTarget::Lsn(lsn),
        _ if text.starts_with(|c: char| c.is_ascii_digit()) => RestoreTarget::Time(time(&text)?),
        _ if text.is_empty() => return None,
        // As `date -u` prints it.
        _ => match NaiveDateTime::parse_from_str(&text, "%a %b %e %H:%M:%S utc %Y") {
            Ok(time) => RestoreTarget::Time(time.and_utc()),
            Err(_) => RestoreTarget::Name(given.to_owned()),
        },
    }))
}

/// Without an offset it is in UTC, like every time that the admin port shows.
pub fn time(lower: &str) -> Option<Moment> {
    let mut text = lower
        .trim_end_matches("utc")
        .trim_end_matches("gmt")
        .trim_end_matches('z')
        .trim_end()
        .replacen('t', " ", 1);
    // An offset of one digit.
    if matches!(text.as_bytes(), [.., b'+' | b'-', b'0'..=b'9']) {
        text.insert(text.len() - 1, '0');
    }
    ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M", "%Y%m%d %H%M%S%.f"].iter().find_map(|form| {
        let with_offset = DateTime::parse_from_str(&text, &format!("{form} %#z")).map(|time| time.to_utc());
        with_offset.or_else(|_| NaiveDateTime::parse_from_str(&text, form).map(|time| time.and_utc())).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_archive::names::moment;
    use quorate_backup::restore_plan::shown;
    use quorate_model::Lsn;

    #[test]
    fn points_are_read_as_people_and_programs_write_them() {
        let noon = Some(RestorePoint::At(RestoreTarget::Time(moment(1_797_602_520_000_000))));
        for text in [
            "2026-12-18 14:02:00+00",
            " 2026-12-18T14:02:00.000Z ",
            "2026-12-18 15:02+01:00",
            "2026-12-18 08:32:00 -0530",
            "2026-12-18 14:02:00 UTC",
            "2026-12-18 14:02",
            "2026-12-18 14:02:00 GMT",
            "2026-12-18 15:02:00+1",
            "20261218T140200Z",
            "Fri Dec 18 14:02:00 UTC 2026",
        ] {
            assert_eq!(parse(text), noon, "{text}");
        }
        assert_eq!(parse("1h 5 Minutes ago"), Some(RestorePoint::Ago(TimeDelta::minutes(65))));
        assert_eq!(parse("a/1f"), Some(RestorePoint::At(RestoreTarget::Lsn(Lsn(0xA_0000_001F)))));
        assert_eq!(parse("Before"), Some(RestorePoint::At(RestoreTarget::Name("Before".into()))));
        // Each could be taken for another time than was meant.
        for text in
            ["2026-12-18", "14:02:11", "2026-12-18 14:02:11 CET", "18.12.2026 14:02", "some days ago", ""]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_time_that_is_shown_is_read_back(us in 0..4_000_000_000_000_000i64, noise in "[0-9:+ ./Tä-]{0,30}( ago)?") {
            prop_assert_eq!(parse(&shown(moment(us))), Some(RestorePoint::At(RestoreTarget::Time(moment(us)))));
            parse(&noise).inspect(|point| drop(point.target(0)));
        }
    }
}
