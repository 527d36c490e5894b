//! A read returns what was acknowledged before it began, or something newer (safety:fresh-reads).

use super::ReleasedResult;
use crate::wal::CommitPosition;

pub fn check(
    egress: ReleasedResult,
    floor: Option<CommitPosition>,
    value: Option<CommitPosition>,
) -> Result<(), String> {
    let Some(floor) = floor.filter(|floor| value.is_none_or(|v| v.index < floor.index)) else {
        return Ok(());
    };
    Err(format!(
        "fresh-reads: {}: {} returned {value:?} for key {} although {floor:?} had been acknowledged before",
        egress.database, egress.replica, egress.key
    ))
}
