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
        let silent = self.database.replicas.iter().filter(|(id, _)| self.reported_position(**id).is_none());
        let silent = Vec::from_iter(silent.map(|(_, replica)| replica.node));
        if silent.is_empty() { QuorumOutlook::ForcedRecovery } else { QuorumOutlook::Awaits(silent) }
    }
}
