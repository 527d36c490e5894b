//! The configuration of one node's map.

use crate::StartError;
use quorate_model::{ClusterId, NodeId};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The number of voters in small and in large clusters.
const FEW_VOTERS: usize = 3;
const MANY_VOTERS: usize = 5;

const SNAPSHOT_EVERY_ENTRIES: u64 = 1000;
/// Entries kept behind a snapshot, so that a node that was away for a moment needs no snapshot.
const ENTRIES_KEPT: u64 = 1000;
const SNAPSHOT_CHUNK_TIMEOUT_MS: u64 = 2_000;
const APPEND_ENTRIES_MAX: u64 = 256;
/// A leader takes proposals for this long after a quorum has last answered. With the lease as that limit, it would
/// refuse them on slow disks and links.
pub(crate) const LONGEST_QUORUM_WAIT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub struct MapConfig {
    pub node: NodeId,
    /// The directory of the log. Created if missing.
    pub dir: PathBuf,
    /// Every configured node. Others count once the transport knows them.
    pub nodes: BTreeSet<NodeId>,
    /// The initial voters, the first of which founds the group. Empty for a node that only ever joins one.
    pub voters: BTreeSet<NodeId>,
    /// The cluster that this node must belong to, if that is configured.
    pub cluster: Option<ClusterId>,
    /// A voter that is unreachable for this long is replaced.
    pub replace_after: Duration,
    pub heartbeat_ms: u64,
    /// The first candidate polls after this long without a leader, and the last within `election_max_ms`.
    /// This is also the leader's lease, within which no voter grants a vote.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// Called when this node's state is found lost or outdated, since other files on its disk may be too. The node rejoins
    /// only after a call has succeeded.
    pub on_outdated: Arc<dyn Fn() -> std::io::Result<()> + Send + Sync>,
}

impl MapConfig {
    /// Uses the default voters and timeouts.
    pub fn new(node: NodeId, dir: PathBuf, nodes: BTreeSet<NodeId>) -> Self {
        let voters = Self::first_voters(&nodes);
        MapConfig {
            node,
            dir,
            nodes,
            voters,
            cluster: None,
            replace_after: Duration::from_secs(300),
            heartbeat_ms: 75,
            election_min_ms: 250,
            election_max_ms: 500,
            on_outdated: Arc::new(|| Ok(())),
        }
    }

    /// Lets the leader be silent for this much longer.
    pub fn with_patience(self, patience: Duration) -> Self {
        let more_ms = patience.as_millis() as u64;
        MapConfig {
            election_min_ms: self.election_min_ms + more_ms,
            election_max_ms: self.election_max_ms + more_ms,
            ..self
        }
    }

    /// The first three nodes, or five where there are that many.
    pub fn first_voters(nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        nodes.iter().copied().take(Self::voters_among(nodes.len())).collect()
    }

    /// How many of that many nodes should vote, at most.
    pub(crate) fn voters_among(nodes: usize) -> usize {
        if nodes >= MANY_VOTERS { MANY_VOTERS } else { FEW_VOTERS }
    }

    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.election_min_ms)
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// Reports all invalid values together.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let mut faults = Vec::new();
        if !self.nodes.contains(&self.node) {
            faults.push(format!("node {} is not among the configured nodes", self.node));
        }
        if !self.voters.is_subset(&self.nodes) {
            faults.push("the voters must be some of the configured nodes".to_owned());
        }
        if self.heartbeat_ms == 0 || self.election_min_ms < 2 * self.heartbeat_ms + 2 {
            faults.push("the shortest election timeout must exceed two heartbeats".to_owned());
        }
        if self.election_max_ms <= self.election_min_ms {
            faults.push("the longest election timeout must exceed the shortest".to_owned());
        }
        if faults.is_empty() { Ok(()) } else { Err(StartError::Config(faults.join("; "))) }
    }

    /// openraft's timers only bound its requests. This crate triggers [elections](crate::election) itself, and heartbeats
    /// too, because openraft has one setting for their interval and for the deadline of an append.
    pub(crate) fn raft(&self) -> Result<openraft::Config, StartError> {
        let config = openraft::Config {
            cluster_name: "quorate".to_owned(),
            enable_elect: false,
            // A leader that restarts would campaign without a poll, and could depose its successor.
            enable_leader_restore: Some(false),
            // With elections off, this is only openraft's lease. `RaftService::vote` keeps the real one.
            election_timeout_max: self.election_min_ms + LONGEST_QUORUM_WAIT.as_millis() as u64,
            election_timeout_min: self.election_min_ms - 1,
            // A removed leader steps down at once, because its heartbeats would prevent the election of a successor.
            removed_leader_step_down: openraft::StepDownPolicy::After(0),
            // An unanswered heartbeat is repeated after this time. It is also the base of an append's deadline.
            heartbeat_interval: self.election_min_ms - 2,
            install_snapshot_timeout: SNAPSHOT_CHUNK_TIMEOUT_MS,
            max_payload_entries: APPEND_ENTRIES_MAX,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY_ENTRIES),
            max_in_snapshot_log_to_keep: ENTRIES_KEPT,
            replication_lag_threshold: 2 * SNAPSHOT_EVERY_ENTRIES,
            ..openraft::Config::default()
        };
        config.validate().map_err(|e| StartError::Config(e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn nodes(count: u64) -> BTreeSet<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    #[test]
    fn defaults_are_valid_and_all_errors_are_reported() {
        let good = MapConfig::new(NodeId(1), "m".into(), nodes(4));
        assert_eq!(good.voters, nodes(3));
        good.check().unwrap();
        good.raft().unwrap();
        assert_eq!(MapConfig::first_voters(&nodes(7)), nodes(5));
        let bad = MapConfig { node: NodeId(9), voters: nodes(5), election_max_ms: 100, ..good };
        let message = bad.check().unwrap_err().to_string();
        assert_eq!(message.matches(';').count(), 2, "{message}");
    }
}
