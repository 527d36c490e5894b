//! What a database that has lost its quorum needs in order to open again.

use super::FailoverQuery;
use quorate_model::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuorumOutlook {
    /// Enough replicas answer again.
    Election,
    /// The replicas on these nodes do not answer, and may have the missing commits.
    Awaits(Vec<NodeId>),
    /// All replicas answer, and that is not enough.
    ForcedRecovery,
}

impl FailoverQuery<'_> {
    pub fn quorum_outlook(&self) -> QuorumOutlook {
        if self.database.is_covered_by(&self.fenced()) {
            return QuorumOutlook::Election;
        }
        // A quarantined replica is never started again, unless it is a member that was only set aside.
        let mut may_answer = self.database.members();
        may_answer.extend(self.database.copies());
        let silent = may_answer.into_iter().filter(|replica| self.reported_position(*replica).is_none());
        let silent = Vec::from_iter(silent.filter_map(|replica| self.database.node_of(replica)));
        if silent.is_empty() { QuorumOutlook::ForcedRecovery } else { QuorumOutlook::Awaits(silent) }
    }
}
