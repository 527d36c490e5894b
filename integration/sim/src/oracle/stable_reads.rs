//! A value that was returned once never vanishes, whether its commit was acknowledged or not
//! (safety:stable-reads).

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
        "stable-reads: {}: {} returned {value:?} for key {} although {floor:?} had been returned before",
        egress.database, egress.replica, egress.key
    ))
}
