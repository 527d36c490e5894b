//! The wall clock for timestamps in the map.

use std::time::{SystemTime, UNIX_EPOCH};

pub(super) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
}
