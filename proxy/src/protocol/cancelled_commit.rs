//! Keeps a cancelled quorum wait from looking like a successful commit (docs/internals/proxy.md).
//!
//! PostgreSQL answers it with a WARNING and then success, although only the primary may have the commit. The
//! gate replaces the warning by error 40003, drops the rest of the reply, and holds ReadyForQuery until a
//! barrier has put the session's writes on a quorum.

use crate::codec::header::HEADER_BYTES;
use crate::codec::reply::{amended, field};
use quorate_model::SqlError;

/// The function that warns; not localised, unlike the message.
const WAIT_ROUTINE: &str = "SyncRepWaitForLSN";
/// SQLSTATE of the warning when the session is being terminated (`SyncRepWaitForLSN`, `ProcDiePending`).
const ADMIN_SHUTDOWN: &[u8] = b"57P01";
/// What the message begins with (`lc_messages` is C in our instances); used when it is too long to be seen whole.
const WAIT_MESSAGE: &[u8] = b"canceling";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Passing,
    /// The rest of an answer is dropped; its end waits for a barrier.
    Dropping,
    /// The barrier has passed.
    Passed,
}

/// What to do with a message of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FilterAction {
    Pass,
    Drop,
    /// Send this in its place.
    Replace(Vec<u8>),
    /// Hold it until [`CancelledCommitFilter::barrier_passed`].
    Barrier,
    /// Drop it and send CopyFail, because the client already received an error.
    FailCopy,
}

#[derive(Debug, Default)]
pub struct CancelledCommitFilter {
    state: State,
}

impl CancelledCommitFilter {
    /// If so, every message must pass through the filter.
    pub fn is_dropping(&self) -> bool {
        self.state != State::Passing
    }

    pub fn barrier_passed(&mut self) {
        self.state = State::Passed;
    }

    /// `body` may be only the start of the message.
    pub fn on_server_message(&mut self, tag: u8, body: &[u8]) -> FilterAction {
        if self.state == State::Passing {
            if tag == b'N' && is_cancelled_wait(body) {
                self.state = State::Dropping;
                // The backend is terminating and sends nothing more. The entry node resolves the commit.
                if field(body, b'C') == Some(ADMIN_SHUTDOWN) {
                    return FilterAction::Drop;
                }
                return FilterAction::Replace(unknown_completion().bytes());
            }
            return FilterAction::Pass;
        }
        match tag {
            b'Z' if self.state == State::Dropping => FilterAction::Barrier,
            b'Z' => {
                self.state = State::Passing;
                FilterAction::Pass
            }
            // Asynchronous messages are not part of the reply.
            b'S' | b'A' => FilterAction::Pass,
            b'G' => FilterAction::FailCopy,
            _ => FilterAction::Drop,
        }
    }
}

/// Whether a NoticeResponse says that a commit did not wait for its quorum.
pub fn is_cancelled_wait(body: &[u8]) -> bool {
    if field(body, b'V') != Some(b"WARNING") {
        return false;
    }
    match field(body, b'R') {
        Some(routine) => std::str::from_utf8(routine).is_ok_and(is_cancelled_wait_routine),
        None => field(body, b'M').is_some_and(|m| m.starts_with(WAIT_MESSAGE)),
    }
}

/// Whether a warning comes from the function that waits for the quorum.
pub fn is_cancelled_wait_routine(routine: &str) -> bool {
    routine == WAIT_ROUTINE
}

fn unknown_completion() -> SqlError {
    SqlError::unknown_completion( "the wait for the commit's quorum was cancelled")
        .detail("The transaction has committed on the primary, but it was not known to be on a second copy when the wait ended; it may be lost if the primary is lost.")
        .hint("Ask the database whether the change is there before repeating it: the next answer of this session is given only after everything before it is on a quorum.")
}

/// Adds the message of the `refusal` for which the backend was cancelled. Both are whole ErrorResponses.
pub fn with_cause(error: &[u8], refusal: &[u8]) -> Vec<u8> {
    let [own, cause] = [error, refusal].map(|whole| field(&whole[HEADER_BYTES..], b'M').unwrap_or_default());
    amended(&error[HEADER_BYTES..], &[(b'M', &[own, b": ", cause].concat())])
}

/// `CopyFail` with an empty reason.
pub const COPY_FAIL: [u8; 6] = [b'f', 0, 0, 0, 5, 0];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_that_a_limit_has_cancelled_names_it_and_stays_unknown() {
        let refusal = SqlError::new("53100", "s.d has reached its quota of 30MB").bytes();
        let error = with_cause(&unknown_completion().bytes(), &refusal);
        let [code, message] = b"CM".map(|of| field(&error[HEADER_BYTES..], of).unwrap_or_default());
        assert!(code == b"40003" && message.ends_with(b"cancelled: s.d has reached its quota of 30MB"));
    }

    fn notice(severity: &str, routine: &str) -> Vec<u8> {
        format!("S{severity}\0V{severity}\0C01000\0Mcanceling wait\0R{routine}\0\0").into_bytes()
    }

    #[test]
    fn a_cancelled_wait_never_becomes_a_success() {
        let mut egress = CancelledCommitFilter::default();
        assert_eq!(egress.on_server_message(b'N', &notice("WARNING", "other")), FilterAction::Pass);
        assert_eq!(
            egress.on_server_message(b'N', &notice("NOTICE", "SyncRepWaitForLSN")),
            FilterAction::Pass
        );
        assert_eq!(egress.on_server_message(b'C', b"COMMIT\0"), FilterAction::Pass);
        let FilterAction::Replace(error) =
            egress.on_server_message(b'N', &notice("WARNING", "SyncRepWaitForLSN"))
        else {
            panic!("replaced")
        };
        assert_eq!(field(&error[5..], b'C'), Some(&b"40003"[..]));
        assert_eq!(egress.on_server_message(b'C', b"COMMIT\0"), FilterAction::Drop);
        assert_eq!(egress.on_server_message(b'S', b"a\0b\0"), FilterAction::Pass);
        assert_eq!(
            egress.on_server_message(b'N', &notice("WARNING", "SyncRepWaitForLSN")),
            FilterAction::Drop
        );
        assert_eq!(egress.on_server_message(b'G', b""), FilterAction::FailCopy);
        assert_eq!(egress.on_server_message(b'Z', b"I"), FilterAction::Barrier);
        assert_eq!(egress.on_server_message(b'Z', b"I"), FilterAction::Barrier);
        egress.barrier_passed();
        assert_eq!(egress.on_server_message(b'Z', b"I"), FilterAction::Pass);
        assert_eq!(egress.on_server_message(b'C', b"SELECT 1\0"), FilterAction::Pass);
        // The warning of a terminating backend is dropped, as is any success after it.
        let ending = b"SWARNING\0VWARNING\0C57P01\0Mcanceling\0RSyncRepWaitForLSN\0\0";
        assert_eq!(egress.on_server_message(b'N', ending), FilterAction::Drop);
        assert_eq!(egress.on_server_message(b'C', b"COMMIT\0"), FilterAction::Drop);
        assert_eq!(egress.on_server_message(b'Z', b"I"), FilterAction::Barrier);
    }

    #[test]
    fn a_warning_cut_off_before_its_routine_is_known_by_its_message() {
        assert!(is_cancelled_wait(b"SWARNING\0VWARNING\0C01000\0Mcanceling wait\0Wvery long"));
        assert!(!is_cancelled_wait(b"SWARNING\0VWARNING\0C01000\0Mhello\0Wvery long"));
    }
}
