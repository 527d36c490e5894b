//! The metrics of backups.

use metrics::{counter, gauge};

/// The longest time for which a database whose primary is on this node has had commits that its archive lacks.
const ARCHIVE_LAG: &str = "quorate_archive_lag_seconds";
/// Attempts on this node that failed, by `work`: log, base, proof, survey, cleanup.
const ARCHIVE_FAILURES: &str = "quorate_archive_failures_total";
/// Stretches of log that this node has found to be lost for good.
const ARCHIVE_GAPS: &str = "quorate_archive_gaps_total";

pub fn register() {
    // An alert on their increase must see the first.
    counter!(ARCHIVE_GAPS).increment(0);
    for work in ["log", "base", "proof", "survey", "cleanup"] {
        counter!(ARCHIVE_FAILURES, "work" => work).increment(0);
    }
}

pub fn set_lag(ms: u64) {
    gauge!(ARCHIVE_LAG).set(ms as f64 / 1_000.0);
}

pub fn count_failure(work: &'static str) {
    counter!(ARCHIVE_FAILURES, "work" => work).increment(1);
}

pub fn count_gap() {
    counter!(ARCHIVE_GAPS).increment(1);
}
