//! Detects a log that was rolled back, as by a restored volume snapshot.
//!
//! A node's vote never decreases, and under one vote its log never falls below what it has acknowledged or, as the leader,
//! sent. So a node whose [`DurableMark`] is lower than one that another node has seen of it has lost data.

use crate::types::{LeaderId, LogId, NO_LEADER};
use parking_lot::Mutex;
use quorate_model::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// The incarnation that marks a store as outdated: lower than any that a peer has recorded.
pub(crate) const OUTDATED_INCARNATION: u64 = 0;

/// What a node has had on disk. Ordered by vote first, because a later leader may truncate the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DurableMark {
    pub(crate) vote: LeaderId,
    pub(crate) last: Option<LogId>,
}

impl Default for DurableMark {
    fn default() -> Self {
        DurableMark { vote: NO_LEADER, last: None }
    }
}

/// The voters according to one node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownVoters {
    /// The end of that log.
    pub(crate) as_of: Option<LogId>,
    /// Two sets during a change, none if the log is empty.
    pub(crate) configs: Vec<BTreeSet<u64>>,
}

impl KnownVoters {
    /// Whether in each set more voters count than `threshold` gives for its size.
    pub(crate) fn exceed(&self, threshold: fn(usize) -> usize, counts: impl Fn(NodeId) -> bool) -> bool {
        self.configs
            .iter()
            .all(|set| set.iter().filter(|id| counts(NodeId(**id))).count() > threshold(set.len()))
    }
}

/// A summary of this node's store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreSummary {
    pub(crate) incarnation: Option<u64>,
    /// No log, no vote, no snapshot.
    pub(crate) is_empty: bool,
    pub(crate) durable: DurableMark,
}

#[derive(Clone, Copy, Default)]
struct Follower {
    acknowledged: DurableMark,
    /// The leadership under which it rejected an entry that it had acknowledged.
    rolled_back: Option<LeaderId>,
}

/// What each node has acknowledged to this one since the daemon started.
#[derive(Clone, Default)]
pub(crate) struct Acknowledgements {
    followers: Arc<Mutex<BTreeMap<NodeId, Follower>>>,
    pub(crate) found_rollback: Arc<Notify>,
}

impl Acknowledgements {
    pub(crate) fn of(&self, node: NodeId) -> DurableMark {
        self.followers.lock().get(&node).copied().unwrap_or_default().acknowledged
    }

    pub(crate) fn record(&self, node: NodeId, mark: DurableMark) {
        let mut all = self.followers.lock();
        let follower = all.entry(node).or_default();
        follower.acknowledged = follower.acknowledged.max(mark);
    }

    pub(crate) fn mark_rolled_back(&self, node: NodeId, leader: LeaderId) {
        // A late reply of a node that was removed since has no entry.
        if let Some(follower) = self.followers.lock().get_mut(&node) {
            follower.rolled_back = Some(leader);
            self.found_rollback.notify_one();
        }
    }

    /// The nodes that this leader must not count until it has removed them from the group.
    pub(crate) fn rolled_back(&self, leader: LeaderId) -> Vec<NodeId> {
        self.followers
            .lock()
            .iter()
            .filter(|(_, f)| f.rolled_back == Some(leader))
            .map(|(node, _)| *node)
            .collect()
    }

    /// The node was removed from the group, so nothing depends on its acknowledgements any more.
    pub(crate) fn forget(&self, node: NodeId) {
        self.followers.lock().remove(&node);
    }
}
