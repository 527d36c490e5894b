//! The steps of a commit in the relay: the xid query before it, and the checks before its reply leaves.

use super::down::MessageAction;
use super::{Relay, RelayEvent};
use crate::backend::BackendConnection;
use crate::codec::header::{HEADER_BYTES, Header};
use crate::config::BARRIER_DEADLINE;
use crate::gate::Commits;
use crate::protocol::cancelled_commit::COPY_FAIL;
use crate::protocol::commit_outcome;
use crate::protocol::requests::XidQuery;

impl Relay {
    /// Inserts the transaction id query if this message commits, and returns whether it did.
    #[inline]
    pub(super) fn send_xid_query(&mut self, header: Header) -> bool {
        let body = &self.up.unprocessed()[HEADER_BYTES..header.total];
        let Some(question) = self.tracker.xid_query_before(header.tag, body) else { return false };
        if self.keeps_replay() {
            self.begin_replay(self.tracker.is_quiet());
        }
        let sent = match question {
            XidQuery::Call => {
                let call = commit_outcome::call();
                self.up.insert(&call);
                call.len()
            }
            XidQuery::Statement => {
                self.up.insert(&commit_outcome::STATEMENT);
                commit_outcome::STATEMENT.len()
            }
        };
        self.sent_up += sent as u64;
        self.tracker.on_xid_query_sent(question);
        true
    }

    /// Whether the next message may report a commit that is not known to be on a quorum. A change wakes the
    /// session.
    pub(super) fn waits_for_evidence(&mut self, header: Header) -> bool {
        let Some(BackendConnection { permit: Some(pass), cancelled_commit: egress, .. }) =
            self.server.as_deref_mut()
        else {
            return false;
        };
        let asks = self.evidence.is_required() || pass.gate().commits() == Commits::Strict;
        // Dropped messages acknowledge nothing, and neither does a secondary.
        if !asks || egress.is_dropping() || pass.is_at_secondary() {
            return false;
        }
        let body = &self.down.unprocessed()[HEADER_BYTES..header.total];
        if !self.tracker.may_tell_of_commit(header.tag, body) {
            return false;
        }
        let position = self.down.processed() + header.total as u64;
        !pass.is_on_quorum(position, self.down.received())
    }

    /// Whether the rest of a reply is being dropped after a cancelled quorum wait.
    #[inline]
    pub fn is_dropping(&self) -> bool {
        self.server.as_ref().is_some_and(|s| s.cancelled_commit.is_dropping())
    }

    /// Fails a COPY for which no data will come, because the client already received an error.
    pub(super) fn fail_copy(&mut self) -> MessageAction {
        if !self.up.at_boundary() || !self.tracker.answers_simple() {
            return MessageAction::Stop(RelayEvent::ServerLost(
                "a COPY followed a commit whose wait was cancelled".to_owned(),
            ));
        }
        // Not counted in `sent_up`, because it did not come from the client.
        self.up.insert(&COPY_FAIL);
        MessageAction::Drop
    }

    /// Waits until everything the session wrote is on a quorum.
    pub async fn barrier(&self) -> bool {
        match self.server.as_ref().and_then(|s| Some((s.permit.as_ref()?, &s.socket))) {
            Some((pass, socket)) => pass.barrier(BARRIER_DEADLINE, socket).await,
            None => false,
        }
    }

    pub fn barrier_passed(&mut self) {
        if let Some(server) = &mut self.server {
            server.cancelled_commit.barrier_passed();
        }
    }
}
