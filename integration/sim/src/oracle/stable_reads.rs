//! A value that was returned once never vanishes, whether its commit was acknowledged or not
//! (safety:stable-reads).

use super::Egress;
use crate::wal::Placed;

pub fn check(egress: Egress, floor: Option<Placed>, value: Option<Placed>) -> Result<(), String> {
    let Some(floor) = floor.filter(|floor| value.is_none_or(|v| v.index < floor.index)) else {
        return Ok(());
    };
    Err(format!(
        "stable-reads: {}: {} returned {value:?} for key {} although {floor:?} had been returned before",
        egress.database, egress.replica, egress.key
    ))
}
