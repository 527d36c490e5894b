//! Reads the forms of a restore.

use crate::language::cursor::TokenCursor;
use crate::statements::backups::point::read_point;
use crate::statements::backups::source::{read_foreign, read_foreign_option, read_key};
use quorate_archive::planner::RestoreTarget;
use quorate_backup::restore_plan::{RestoreGoal, RestoreOrigin, RestorePoint, RestoreRequest};
use quorate_model::SqlError;

/// Reads from the database's name on. The clauses may come in any order, each once.
pub fn read_request(cursor: &mut TokenCursor<'_>, is_dropped: bool) -> Result<RestoreRequest, SqlError> {
    let (name, mut point, mut key) = (cursor.database()?, None, None);
    let mut origin = if is_dropped { RestoreOrigin::Dropped(None) } else { RestoreOrigin::Named };
    let (mut goal, mut accepts_loss) = (RestoreGoal::Unnamed, false);
    while cursor.peek().is_some() {
        if goal == RestoreGoal::Unnamed && cursor.accept("TO") {
            goal = RestoreGoal::New(cursor.database()?);
        } else if goal == RestoreGoal::Unnamed && cursor.accept("IN") {
            goal = cursor.keyword("PLACE").map(|()| RestoreGoal::InPlace)?;
        } else if !accepts_loss && cursor.accept("ACCEPT") {
            accepts_loss = cursor.keyword("DATA").and_then(|()| cursor.keyword("LOSS")).map(|()| true)?;
        } else if point.is_none() && cursor.accept("AS") {
            point = Some(read_point(cursor)?);
        } else if matches!(origin, RestoreOrigin::Dropped(None)) && cursor.accept("ID") {
            origin = RestoreOrigin::Dropped(Some(cursor.name("an id from SHOW BACKUPS, such as d7")?));
        } else if matches!(origin, RestoreOrigin::Named) && cursor.accept("FROM") {
            origin = RestoreOrigin::Foreign(read_foreign(cursor)?);
        } else if key.is_none() && cursor.peek_word() == Some("key") {
            key = read_key(cursor)?;
        } else if let RestoreOrigin::Foreign(archive) = &mut origin
            && read_foreign_option(archive, cursor)?
        {
            continue;
        } else {
            return Err(cursor.unexpected(&[
                "TO",
                "IN PLACE",
                "AS OF",
                if is_dropped { "ID" } else { "FROM ARCHIVE" },
                "KEY",
            ]));
        }
    }
    Ok(RestoreRequest {
        name,
        origin,
        goal,
        point: point.unwrap_or(RestorePoint::At(RestoreTarget::Latest)),
        key,
        accepts_loss,
        with_settings: false,
    })
}
