//! Ends a session on purpose: by `KILL SESSION`, or because `pg_terminate_backend` has ended its backend.
//!
//! A backend says the same when its whole instance shuts down, which the session is to survive. Only the gate can tell
//! the two apart.

use super::primary_watcher::PrimaryWatcher;
use super::tickets::SUPERUSER;
use super::{ClientSession, Flow};
use crate::protocol::backend_exit::{SIGNALLED_IN_COMMIT, is_by_signal};
use crate::rpc::{ProxyRequest, ProxyResponse};
use quorate_model::SqlError;
use tokio::time::Instant;

impl ClientSession {
    /// Such a session was granted for one backend, and ends with it.
    pub(super) fn is_superuser(&self) -> bool {
        self.target.user == SUPERUSER
    }

    /// Whether the backend that has just ended by itself was told to, while its instance goes on.
    pub(super) async fn was_terminated(&mut self, why: &str) -> bool {
        if why != SIGNALLED_IN_COMMIT && !is_by_signal(&self.relay.backend_exit.withheld) {
            return false;
        }
        let question =
            ProxyRequest::StillServes { database: self.target.database, epoch: self.primary.entered };
        let watcher = PrimaryWatcher::new(&self.shared, &self.target, Instant::now());
        tokio::select! {
            reply = self.shared.ask(self.primary.node, question) => matches!(reply, Ok(ProxyResponse::Done)),
            () = watcher.moved(self.primary) => false,
        }
    }

    /// With PostgreSQL's own message, if there is one.
    pub(super) async fn end_as_killed(&mut self) -> Flow {
        let mut last = std::mem::take(&mut self.relay.backend_exit.withheld);
        if !is_by_signal(&last) {
            let mut error = SqlError::shutdown("terminating connection due to administrator command").fatal();
            if self.relay.handle.activity().is_busy() {
                error = error.detail("The outcome of the statement that was running is unknown.");
            }
            if self.is_superuser() {
                error = error.hint(
                    "A superuser session also ends when the primary moves. GRANT SUPERUSER gives another.",
                );
            }
            last = error.bytes();
        }
        self.end_with(&last).await;
        Flow::End
    }
}
