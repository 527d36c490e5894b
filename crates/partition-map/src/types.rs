//! Raft's type configuration: batches of proposals and their results.

use openraft::type_config::alias;
use openraft::{EmptyNode, ServerState};
use quorate_model::{Command, CommandError, CommandResult, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;

openraft::declare_raft_types!(
    /// The cluster's only Raft group. The transport knows the addresses, so a node is just a number.
    pub(crate) Types:
        D = Proposals,
        R = ProposalResults,
        NodeId = u64,
        Node = EmptyNode,
        AsyncRuntime = crate::runtime::RaftRuntime,
);

pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type LeaderId = alias::LeaderIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type RaftEntry = alias::EntryOf<Types>;
pub(crate) type Metrics = openraft::RaftMetrics<Types>;
pub(crate) type MetricsReceiver = alias::WatchReceiverOf<Types, Metrics>;

/// Lower than every leader that was elected.
pub(crate) const NO_LEADER: LeaderId = LeaderId { term: 0, node_id: 0 };

/// A removed leader that has stepped down still has its own vote.
pub(crate) fn leader_of(metrics: &Metrics) -> Option<u64> {
    metrics.current_leader.filter(|leader| *leader != metrics.id || metrics.state == ServerState::Leader)
}

pub(crate) type ProposalResult = Result<CommandResult, CommandError>;

/// Identifies a proposal, so that a retry is not applied twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ProposalId {
    pub(crate) node: NodeId,
    /// The incarnation of that node's daemon.
    pub(crate) incarnation: u64,
    pub(crate) number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MapProposal {
    pub(crate) id: ProposalId,
    pub(crate) command: Command,
}

/// One log entry: the proposals that arrived while the previous entry was being written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposals(pub(crate) Vec<MapProposal>);

/// For openraft's log. Commands may hold secrets.
impl fmt::Display for Proposals {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} proposals", self.0.len())
    }
}

/// In the order of the proposals. Empty for Raft's own entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProposalResults(pub(crate) Vec<ProposalResult>);
