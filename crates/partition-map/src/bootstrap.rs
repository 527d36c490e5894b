//! Creates the Raft group at the first start of a cluster.

use crate::store::Raft;
use crate::wire::IsInitialised;
use openraft::EmptyNode;
use openraft::errors::{InitializeError, RaftError};
use quorate_model::NodeId;
use quorate_tasks::begin_run;
use quorate_transport::{PeerNetwork, TypedCalls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::{Duration, Instant, sleep};

/// The pause between checks for an existing group.
const CHECK_PAUSE: Duration = Duration::from_millis(50);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the first start of a cluster waits for nodes that do not answer.
const SILENT_GRACE: Duration = Duration::from_secs(5);

/// Creates the group if none exists. Only the lowest initial voter does so, after a majority of the initial
/// voters and all other reachable nodes report no group. A majority knows of any existing group, so a founder
/// that lost its disk cannot create a second one. Nodes emptied together could while the others are down,
/// hence [`SILENT_GRACE`].
pub(crate) async fn create_group(
    raft: Raft,
    peers: Arc<dyn PeerNetwork>,
    node: NodeId,
    voters: BTreeSet<NodeId>,
) {
    if voters.first() != Some(&node) {
        return;
    }
    let begun = Instant::now();
    loop {
        let _run = begin_run();
        match raft.is_initialized().await {
            Ok(false) => {}
            Ok(true) | Err(_) => return,
        }
        let nodes: BTreeSet<NodeId> = peers.nodes().into_iter().chain([node]).collect();
        // If a group exists, its leader initializes this node.
        if let Some(fresh) = uninitialised_nodes(peers.as_ref(), node, &nodes).await {
            let fresh_voters = voters.iter().filter(|id| fresh.contains(id)).count();
            let all_answered = fresh.len() == nodes.len();
            if fresh_voters * 2 > voters.len() && (all_answered || begun.elapsed() >= SILENT_GRACE) {
                break;
            }
        }
        sleep(CHECK_PAUSE).await;
    }
    let members: BTreeMap<u64, EmptyNode> = voters.iter().map(|id| (id.0, EmptyNode {})).collect();
    match raft.initialize(members).await {
        Ok(()) => tracing::info!(node = %node, voters = voters.len(), "made the partition map"),
        // The leader of an existing group was quicker.
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => tracing::error!(node = %node, %error, "cannot make the partition map"),
    }
}

/// The nodes that know of no group, including this one. `None` if any node knows of one.
async fn uninitialised_nodes(
    peers: &dyn PeerNetwork,
    node: NodeId,
    nodes: &BTreeSet<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let others: Vec<NodeId> = nodes.iter().copied().filter(|id| *id != node).collect();
    let mut fresh = BTreeSet::from([node]);
    for (other, answer) in peers.ask_all(others, IsInitialised, STATUS_TIMEOUT).await {
        match answer {
            Ok(Some(true)) => return None,
            Ok(Some(false)) => drop(fresh.insert(other)),
            _ => {}
        }
    }
    Some(fresh)
}
