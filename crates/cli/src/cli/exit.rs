//! Exit statuses. Scripts depend on them.

use crate::failure::{CommandFailure, hinted};

pub const FAILED: u8 = 1;
pub const USAGE: u8 = 2;
pub const NO_MAJORITY: u8 = 3;
pub const UNREACHED: u8 = 4;
pub const UNKNOWN_OUTCOME: u8 = 5;
/// EX_CONFIG of sysexits.
pub const BAD_CONFIG: u8 = 78;

/// For the reference and the man page.
pub const EXIT_CODES: [(u8, &str); 8] = [
    (0, "Done, healthy, or stopped cleanly."),
    (FAILED, "Refused or failed. Of `status`: degraded. Of `doctor`: a check has failed."),
    (USAGE, "Wrong arguments."),
    (
        NO_MAJORITY,
        "The cluster has no majority, the node does not serve, or `status` has found a database that cannot be written. What was \
         printed may be stale.",
    ),
    (UNREACHED, "No node was reached."),
    (UNKNOWN_OUTCOME, "The outcome is unknown; what was begun goes on."),
    (
        quorate_node::watchdog::STUCK_STATUS,
        "A thread of the daemon was stuck, or a critical task ended. Its service manager starts it again.",
    ),
    (
        BAD_CONFIG,
        "The daemon cannot run, and a restart will not help: its configuration is invalid, it was removed, or it already runs elsewhere.",
    ),
];

/// An error with another status than [`FAILED`]. Its text is empty if the output has said it all.
pub fn with(code: u8, text: impl std::fmt::Display) -> anyhow::Error {
    CommandFailure { message: format!("{text:#}"), status: Some(code), ..CommandFailure::default() }.into()
}

pub fn with_hint(code: u8, message: impl Into<String>, hint: impl Into<String>) -> anyhow::Error {
    with_error(code, hinted(message, hint))
}

/// Gives an error another status, and keeps its other fields.
pub fn with_error(code: u8, error: anyhow::Error) -> anyhow::Error {
    CommandFailure { status: Some(code), ..CommandFailure::of(&error) }.into()
}
