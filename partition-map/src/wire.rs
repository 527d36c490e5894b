//! What nodes say to each other about the map.

use crate::entrance::KnownVoters;
use crate::rollback::DurableMark;
use crate::types::{LogId, Outcome, Proposal, Types};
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
/// A mismatch makes the sender begin again.
pub(crate) type SnapshotReply = Result<InstallSnapshotResponse<u64>, InstallSnapshotError>;

/// `Service::Map`: questions to the leader, or to whoever may know it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    Propose(Box<Proposal>),
    /// Up to where must a reader have applied the log, to have seen everything that is committed now?
    ReadIndex,
    /// Would you vote for the asker, whose log ends there?
    WouldVote {
        last: Option<LogId>,
    },
    Status,
    // Since 0.2; earlier releases refuse what follows.
    /// Which of the asker's lives do you know of?
    Recall,
    /// The asker takes part in this life from now on.
    Live {
        life: u64,
    },
    /// The asker has lost its copy and asks to be taken out of the group, to come in anew in this life.
    Leave {
        life: u64,
    },
    // Since 0.3.
    /// What has the asker had on disk, and who votes?
    Evidence,
    /// The leader has found the receiver's log rolled back: stop Raft and pass the entrance again.
    Reenter,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Outcome(Outcome),
    Index(Option<LogId>),
    Poll(Poll),
    Status {
        initialised: bool,
    },
    /// Ask that one.
    NotLeader {
        leader: Option<u64>,
    },
    /// It could not be done now; it may still be done later.
    Uncertain,
    // Since 0.2.
    Recalled {
        life: Option<u64>,
        registered: bool,
        initialised: bool,
        leads: bool,
    },
    Noted,
    Left,
    // Since 0.3.
    Evidence {
        durable: DurableMark,
        voters: KnownVoters,
    },
}

/// What a voter says before an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Poll {
    /// It misses a leader too, and has no longer log.
    Yes,
    No,
    /// It is the leader, and was in touch with its voters a moment ago.
    Leading,
}
