//! Messages between nodes about the map.

use crate::entry::LogEntry;
use crate::rollback::{DurableMark, KnownVoters};
use crate::snapshot::{ChunkError, SnapshotChunk};
use crate::types::{LogId, MapProposal, ProposalResult, Types, Vote};
use openraft::raft::{SnapshotResponse, VoteResponse};
use quorate_transport::{BareReply, PeerProtocol, Service};
use serde::{Deserialize, Serialize};

quorate_transport::requests! {
    /// `Service::Raft`: Raft's own requests.
    #[derive(Serialize, Deserialize)]
    pub(crate) enum RaftRequest -> BareReply, handled as IncomingRaft {
        Append(rpc: AppendRequest) as AppendEntries -> AppendReply,
        Vote(rpc: Candidacy) as RequestVote -> VoteReply,
        Snapshot(rpc: SnapshotChunk) as InstallSnapshot -> SnapshotReply,
    }
}

impl PeerProtocol for RaftRequest {
    const SERVICE: Service = Service::Raft;
}

/// The size of a part of a message, without encoding it.
pub(crate) fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or_default()
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    pub(crate) vote: Vote,
    pub(crate) prev_log_id: Option<LogId>,
    pub(crate) entries: Vec<LogEntry>,
    pub(crate) leader_commit: Option<LogId>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    /// The follower has the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry before those that were sent.
    Conflict,
    HigherVote(Vote),
}

pub(crate) type VoteReply = VoteResponse<Types>;
pub(crate) type SnapshotReply = Result<SnapshotResponse<Types>, ChunkError>;

quorate_transport::requests! {
    /// `Service::Map`: all other requests.
    #[derive(Debug, Serialize, Deserialize)]
    pub(crate) enum MapRequest -> MapResponse, handled as IncomingMap {
        Propose(proposal: Box<MapProposal>) as Propose -> Result<ProposalResult, NotServed> => {
            (Ok(outcome)) = Outcome(outcome),
            (Err(NotServed::NotLeader(leader))) = NotLeader { leader },
            (Err(NotServed::Uncertain)) = Uncertain,
        },
        /// Asks for the index that a linearizable read must wait for.
        ReadIndex as GetReadIndex -> Result<Option<LogId>, NotServed> => {
            (Ok(index)) = Index(index),
            (Err(NotServed::NotLeader(leader))) = NotLeader { leader },
            (Err(NotServed::Uncertain)) = Uncertain,
        },
        /// The pre-vote poll of a candidate whose log ends at `last`.
        WouldVote { last: Option<LogId> } as WouldVote -> Option<Poll> => {
            (Some(poll)) = Poll(poll),
            None = Uncertain,
        },
        Status as IsInitialised -> Option<bool> => {
            (Some(initialised)) = Status { initialised },
            None = Uncertain,
        },
        // Since 0.2; earlier releases refuse what follows.
        /// Asks for the sender's latest known incarnation.
        LastIncarnation as GetLastIncarnation -> KnownIncarnation => {
            (KnownIncarnation { incarnation, registered, initialised, leads }) =
                LastIncarnation { incarnation, registered, initialised, leads },
        },
        /// Announces the sender's new incarnation.
        Announce { incarnation: u64 }
            as AnnounceIncarnation -> bool => { true = Recorded, false = Uncertain },
        /// The sender has lost its state and asks for removal from the group, to rejoin with this incarnation.
        Leave { incarnation: u64 } as LeaveGroup -> Result<(), NotServed> => {
            (Ok(())) = Left,
            (Err(NotServed::NotLeader(leader))) = NotLeader { leader },
            (Err(NotServed::Uncertain)) = Uncertain,
        },
        // Since 0.3.
        /// Asks what the sender has had on disk, and which nodes vote.
        Evidence as GetEvidence -> (DurableMark, KnownVoters) => {
            (durable, voters) = Evidence { durable, voters },
        },
        /// The leader has found the receiver's log rolled back. The receiver stops Raft and rejoins.
        Rejoin as OrderRejoin -> bool => { true = Recorded, false = Uncertain },
        /// Since 0.9.
        LogEnd as GetLogEnd -> EndOfLog => {
            (EndOfLog { last, is_outdated }) = LogEnd { last, is_outdated },
        },
        /// Asks for the last entry that the receiver's map shows. Since 0.10.
        Applied as GetApplied -> Result<Option<LogId>, NotServed> => {
            (Ok(index)) = Index(index),
            (Err(NotServed::NotLeader(leader))) = NotLeader { leader },
            (Err(NotServed::Uncertain)) = Uncertain,
        },
    }
}

impl PeerProtocol for MapRequest {
    const SERVICE: Service = Service::Map;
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

pub(crate) enum NotServed {
    /// Names the leader, if it is known.
    NotLeader(Option<u64>),
    /// The request did not complete, but may still take effect.
    Uncertain,
}

/// What a peer knows of the sender, and its own state.
pub(crate) struct KnownIncarnation {
    pub(crate) incarnation: Option<u64>,
    pub(crate) registered: bool,
    pub(crate) initialised: bool,
    pub(crate) leads: bool,
}

pub(crate) struct EndOfLog {
    pub(crate) last: Option<LogId>,
    pub(crate) is_outdated: bool,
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
