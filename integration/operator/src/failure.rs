//! What the operator checks, on maps and on clusters.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperatorCheck {
    /// A name has one writer. Only if it was given while the regions were apart, both may report a violation instead.
    OneWriter,
    /// A database has the name that it was last given.
    Name,
    /// A database has every acknowledged row, unless a statement has warned of the loss.
    Rows,
    Password,
    /// Limits and retention are those last set.
    Settings,
    RefusalChangesNothing,
    NoNewViolation,
    /// No statement is refused for a violation that was there before.
    OldViolation,
    ViolationShowsInBoth,
    SwitchWorks,
    RestoreWorks,
    /// Backups have every row, unless the restore or the purge warns.
    BackupsAreComplete,
    UpgradeGoesOn,
    /// A forced failover names each database that it does not open.
    LossIsAnnounced,
    /// While the status says healthy, every database commits.
    HealthyCommits,
    /// A role is not dropped while a database depends on it, unless the statement warns.
    RoleInUse,
    /// Every statement returns, and the work that it begins comes to an end.
    Progress,
    /// The advice of the status removes all violations, and every database then commits.
    Recovery,
}

#[derive(Debug)]
pub struct OperatorFailure {
    pub check: OperatorCheck,
    pub detail: String,
}

impl OperatorCheck {
    pub fn fail<T>(self, detail: impl ToString) -> Result<T, OperatorFailure> {
        Err(OperatorFailure { check: self, detail: detail.to_string() })
    }

    pub fn require(self, holds: bool, detail: impl FnOnce() -> String) -> Result<(), OperatorFailure> {
        if holds { Ok(()) } else { self.fail(detail()) }
    }
}

impl fmt::Display for OperatorFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the check {:?} fails: {}", self.check, self.detail)
    }
}

impl std::error::Error for OperatorFailure {}
