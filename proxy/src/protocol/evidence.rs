//! Decides whether a session's commits need evidence: a check that their WAL is on a quorum.
//!
//! PostgreSQL's own wait suffices unless the session may have turned `synchronous_commit` off or hidden the
//! warning of a cancelled wait.

use super::state_query::BackendState;

/// One session's need for evidence.
#[derive(Debug, Default)]
pub struct CommitEvidence {
    /// The session may have weakened commits.
    required: bool,
    /// The startup packet alone requires evidence.
    required_by_startup: bool,
    /// The next server message waits for evidence.
    pub holds_reply: bool,
}

impl CommitEvidence {
    pub fn on_startup(&mut self, hides_warnings: bool) {
        (self.required, self.required_by_startup) = (hides_warnings, hides_warnings);
    }

    #[inline]
    pub fn require_if(&mut self, may_weaken_commits: bool) {
        self.required |= may_weaken_commits;
    }

    /// The backend's actual settings replace the guess from statement texts.
    pub fn on_server_state(&mut self, state: Option<&BackendState>) {
        if let Some(weakens) = state.and_then(|state| state.weakens_commits) {
            self.required = weakens || self.required_by_startup;
        }
    }

    /// The next backend gets the known settings, also those that only a remote gate has seen. A guess about this one would
    /// pin it, with no query due to end that.
    pub fn on_detach(&mut self, known: &BackendState) {
        self.required = self.required_by_startup || known.weakens_commits == Some(true);
        self.holds_reply = false;
    }

    #[inline]
    pub fn is_required(&self) -> bool {
        self.required
    }

    /// If so, the backend must not go to another client.
    #[inline]
    pub fn changed_since_startup(&self) -> bool {
        self.required != self.required_by_startup
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_restored_outlives_a_backend() {
        let after = |by_startup, weakens_commits| {
            let mut evidence = CommitEvidence::default();
            evidence.on_startup(by_startup);
            evidence.require_if(true);
            evidence.on_detach(&BackendState { weakens_commits, ..BackendState::default() });
            (evidence.is_required(), evidence.changed_since_startup())
        };
        assert_eq!([after(false, None), after(false, Some(false))], [(false, false); 2]);
        assert_eq!(after(false, Some(true)), (true, true));
        assert_eq!(after(true, Some(false)), (true, false));
        let mut reported_by_a_gate = CommitEvidence::default();
        reported_by_a_gate
            .on_detach(&BackendState { weakens_commits: Some(true), ..BackendState::default() });
        assert!(reported_by_a_gate.is_required());
    }
}
