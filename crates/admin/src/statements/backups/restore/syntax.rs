//! Reads the forms of a restore.

use crate::language::cursor::{DatabaseName, TokenCursor};
use crate::statements::backups::point::RestorePoint;
use crate::statements::backups::source::ForeignArchive;
use quorate_archive::planner::RestoreTarget;
use quorate_model::SqlError;

#[derive(Debug)]
pub enum RestoreOrigin {
    /// The database that has the name, and for a time also those that had it.
    Named,
    /// The last of that name, or the one with this id.
    Dropped(Option<String>),
    Foreign(ForeignArchive),
}

#[derive(Debug, PartialEq, Eq)]
pub enum RestoreGoal {
    /// Its own name, which must be free.
    Unnamed,
    New(DatabaseName),
    InPlace,
    /// In place, unless the database's copies return.
    Recovery,
}

#[derive(Debug)]
pub struct RestoreRequest {
    pub name: DatabaseName,
    pub origin: RestoreOrigin,
    pub goal: RestoreGoal,
    pub point: RestorePoint,
    pub key: Option<String>,
}

impl RestoreRequest {
    /// Reads from the database's name on. The clauses may come in any order, each once.
    pub fn read(cursor: &mut TokenCursor<'_>, is_dropped: bool) -> Result<RestoreRequest, SqlError> {
        let (name, mut point, mut key) = (cursor.database()?, None, None);
        let mut origin = if is_dropped { RestoreOrigin::Dropped(None) } else { RestoreOrigin::Named };
        let mut goal = RestoreGoal::Unnamed;
        while cursor.peek().is_some() {
            if goal == RestoreGoal::Unnamed && cursor.accept("TO") {
                goal = RestoreGoal::New(cursor.database()?);
            } else if goal == RestoreGoal::Unnamed && cursor.accept("IN") {
                goal = cursor.keyword("PLACE").map(|()| RestoreGoal::InPlace)?;
            } else if point.is_none() && cursor.accept("AS") {
                point = Some(RestorePoint::read(cursor)?);
            } else if matches!(origin, RestoreOrigin::Dropped(None)) && cursor.accept("ID") {
                origin = RestoreOrigin::Dropped(Some(cursor.name("an id from SHOW BACKUPS, such as d7")?));
            } else if matches!(origin, RestoreOrigin::Named) && cursor.accept("FROM") {
                origin = RestoreOrigin::Foreign(ForeignArchive::read(cursor)?);
            } else if key.is_none() && cursor.peek_word() == Some("key") {
                key = cursor.key()?;
                // The map and the audit would keep it.
                if key.as_ref().is_some_and(|key| key.to_uppercase().contains("AGE-SECRET-KEY-")) {
                    return Err(SqlError::invalid_value("KEY names an operation, and this is a secret key")
                        .hint("Write RECOVERY KEY."));
                }
            } else if let RestoreOrigin::Foreign(archive) = &mut origin
                && archive.read_option(cursor)?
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
        })
    }

    /// The name of the result.
    pub fn target(&self) -> &DatabaseName {
        match &self.goal {
            RestoreGoal::New(name) => name,
            _ => &self.name,
        }
    }
}
