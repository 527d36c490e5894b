//! Messages between nodes about the map.

use crate::rollback::{DurableMark, KnownVoters};
use crate::types::{LogId, MapProposal, ProposalResult, Types};
use openraft::error::InstallSnapshotError;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

/// `Service::Raft`: Raft's own requests.
#[derive(Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<u64>),
    Snapshot(InstallSnapshotRequest<Types>),
}

pub(crate) type AppendReply = AppendEntriesResponse<u64>;
pub(crate) type VoteReply = VoteResponse<u64>;
/// A mismatch makes the sender restart the transfer.
pub(crate) type SnapshotReply = Result<InstallSnapshotResponse<u64>, InstallSnapshotError>;

/// `Service::Map`: all other requests.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MapRequest {
    Propose(Box<MapProposal>),
    /// Asks for the index that a linearizable read must wait for.
    ReadIndex,
    /// The pre-vote poll of a candidate whose log ends at `last`.
    WouldVote {
        last: Option<LogId>,
    },
    Status,
    // Since 0.2; earlier releases refuse what follows.
    /// Asks for the sender's latest known incarnation.
    LastIncarnation,
    /// Announces the sender's new incarnation.
    Announce {
        incarnation: u64,
    },
    /// The sender has lost its state and asks for removal from the group, to rejoin with this incarnation.
    Leave {
        incarnation: u64,
    },
    // Since 0.3.
    /// Asks what the sender has had on disk, and which nodes vote.
    Evidence,
    /// The leader has found the receiver's log rolled back. The receiver stops Raft and rejoins.
    Rejoin,
    /// Since 0.9.
    LogEnd,
    /// Asks for the last entry that the receiver's map shows. Since 0.10.
    Applied,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MapResponse {
    Outcome(ProposalResult),
    Index(Option<LogId>),
    Poll(Poll),
    Status {
        initialised: bool,
    },
    /// Redirects the request.
    NotLeader {
        leader: Option<u64>,
    },
    /// The request did not complete, but may still take effect.
    Uncertain,
    // Since 0.2.
    LastIncarnation {
        incarnation: Option<u64>,
        registered: bool,
        initialised: bool,
        leads: bool,
    },
    Recorded,
    Left,
    // Since 0.3.
    Evidence {
        durable: DurableMark,
        voters: KnownVoters,
    },
    /// Since 0.9.
    LogEnd {
        last: Option<LogId>,
        is_outdated: bool,
    },
}

/// A voter's response to a pre-vote poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Poll {
    /// The voter has no leader either, and its log is not more recent.
    Yes,
    No,
    /// The voter is the leader and reached a quorum recently.
    Leading,
}
