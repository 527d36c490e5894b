//! What an operator asks of a restore.

use crate::sources::{ForeignArchive, SourceError};
use chrono::TimeDelta;
use quorate_archive::names::{Moment, moment};
use quorate_archive::planner::{PlanRefusal, RestoreTarget};
use quorate_model::{DatabaseName, SqlError};

pub const FORMS: &str =
    "Write AS OF '2026-12-18 14:02:11+00', '5 minutes ago', LSN '0/3000148', NAME 'before_deploy' or LATEST.";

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
    /// It may replace a database that is still written behind a partition.
    pub accepts_loss: bool,
    /// The result gets all of its own settings, also in another server or cluster.
    pub with_settings: bool,
}

impl RestoreRequest {
    /// The name of the result.
    pub fn target(&self) -> &DatabaseName {
        match &self.goal {
            RestoreGoal::New(name) => name,
            _ => &self.name,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    At(RestoreTarget),
    Ago(TimeDelta),
}

impl RestorePoint {
    pub fn target(&self, now_ms: u64) -> RestoreTarget {
        match self {
            RestorePoint::At(target) => target.clone(),
            RestorePoint::Ago(ago) => {
                RestoreTarget::Time(at_ms(now_ms).checked_sub_signed(*ago).unwrap_or(at_ms(0)))
            }
        }
    }
}

pub fn at_ms(unix_ms: u64) -> Moment {
    moment((unix_ms as i64).saturating_mul(1_000))
}

/// With the microseconds of a commit, so that it can be given back.
pub fn shown(time: Moment) -> String {
    time.format("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

impl From<SourceError> for SqlError {
    fn from(error: SourceError) -> SqlError {
        let hint = match &error {
            SourceError::Archive(_) => "",
            SourceError::Refused(PlanRefusal::UnknownName) => {
                &format!("SHOW RESTORE POINTS lists the names. {FORMS}")
            }
            SourceError::Refused(PlanRefusal::NoBase) => {
                "SHOW BACKUPS tells what it is doing, and lists earlier archives: RESTORE DROPPED DATABASE takes their ID."
            }
            SourceError::Refused(_) => "SHOW RESTORE POINTS lists what can be restored.",
        };
        match error {
            SourceError::Archive(error) => error.into(),
            SourceError::Refused(refusal) => SqlError::wrong_state(refusal.to_string()).hint(hint),
        }
    }
}
