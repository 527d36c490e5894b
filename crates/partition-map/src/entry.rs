//! Log entries and memberships as they are stored and sent. openraft's own types may change with its releases.

use crate::types::{LogId, Proposals, RaftEntry, Types};
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{EmptyNode, EntryPayload};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

type RaftMembers = openraft::Membership<u64, EmptyNode>;
pub(crate) type RaftMembership = StoredMembershipOf<Types>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LogEntry {
    pub(crate) log_id: LogId,
    pub(crate) payload: LogPayload,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum LogPayload {
    /// The first entry of a term.
    Blank,
    Normal(Proposals),
    Membership(GroupMembers),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupMembers {
    /// The voters. Two sets during a change.
    pub(crate) configs: Vec<BTreeSet<u64>>,
    /// The voters and the learners.
    pub(crate) nodes: BTreeMap<u64, EmptyNode>,
}

/// The members, with the entry that has made them so.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) log_id: Option<LogId>,
    pub(crate) membership: GroupMembers,
}

impl From<RaftEntry> for LogEntry {
    fn from(entry: RaftEntry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => LogPayload::Blank,
            EntryPayload::Normal(proposals) => LogPayload::Normal(proposals),
            EntryPayload::Membership(members) => LogPayload::Membership((&members).into()),
        };
        LogEntry { log_id: entry.log_id, payload }
    }
}

impl From<LogEntry> for RaftEntry {
    fn from(entry: LogEntry) -> Self {
        let payload = match entry.payload {
            LogPayload::Blank => EntryPayload::Blank,
            LogPayload::Normal(proposals) => EntryPayload::Normal(proposals),
            LogPayload::Membership(members) => EntryPayload::Membership(members.into()),
        };
        RaftEntry { log_id: entry.log_id, payload }
    }
}

impl From<&RaftMembers> for GroupMembers {
    fn from(members: &RaftMembers) -> Self {
        let nodes = members.nodes().map(|(id, _)| (*id, EmptyNode {})).collect();
        GroupMembers { configs: members.get_joint_config().clone(), nodes }
    }
}

impl From<GroupMembers> for RaftMembers {
    fn from(members: GroupMembers) -> Self {
        RaftMembers::new_with_defaults(members.configs, members.nodes.into_keys())
    }
}

impl From<&RaftMembership> for Membership {
    fn from(stored: &RaftMembership) -> Self {
        Membership { log_id: *stored.log_id(), membership: stored.membership().into() }
    }
}

impl From<Membership> for RaftMembership {
    fn from(stored: Membership) -> Self {
        RaftMembership::new(stored.log_id, stored.membership.into())
    }
}
