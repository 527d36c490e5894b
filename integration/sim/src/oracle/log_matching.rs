//! WALs that are equal at a position are equal before it (safety:log-matching). PostgreSQL does not notice
//! when a standby streams on from a record that its primary lacks.

use quorate_model::{DatabaseId, ReplicaId};

pub fn check(
    database: DatabaseId,
    standby: ReplicaId,
    at: usize,
    own: u64,
    other: u64,
) -> Result<(), String> {
    Err(format!(
        "log-matching: {database}: {standby} streams from position {at} on, but holds record {own} before it where its primary has {other}"
    ))
}
