//! Raft's type configuration: batches of proposals and their results.

use openraft::EmptyNode;
use quorate_model::{Command, CommandError, CommandResult, NodeId};
use serde::{Deserialize, Serialize};
use std::io::Cursor;

openraft::declare_raft_types!(
    /// The cluster's only Raft group. The transport knows the addresses, so a node is just a number.
    pub(crate) Types:
        D = Proposals,
        R = ProposalResults,
        NodeId = u64,
        Node = EmptyNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = crate::runtime::RaftRuntime,
);

pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type LeaderId = openraft::LeaderId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type RaftEntry = openraft::Entry<Types>;
pub(crate) type Membership = openraft::StoredMembership<u64, EmptyNode>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type Raft = openraft::Raft<Types>;
pub(crate) type Metrics = openraft::RaftMetrics<u64, EmptyNode>;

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

/// In the order of the proposals. Empty for Raft's own entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProposalResults(pub(crate) Vec<ProposalResult>);
