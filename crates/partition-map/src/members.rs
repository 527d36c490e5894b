//! The leader's membership changes: adding new nodes, removing outdated and leaving ones, and replacing lost voters.

use crate::MapConfig;
use crate::fitness::FailedNodes;
use crate::replies::LastReplies;
use crate::rollback::Acknowledgements;
use crate::store::Raft;
use crate::types::{MapProposal, Metrics, MetricsReceiver, ProposalId, Proposals, leader_of};
use crate::voters::{self, RaftMember, VoterChange};
use crate::wire::OrderRejoin;
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, EmptyNode, ReadPolicy};
use parking_lot::Mutex;
use quorate_model::{ClusterId, Command, NodeId, PartitionMap};
use quorate_tasks::{begin_run, report_failure};
use quorate_transport::{PeerNetwork, TypedCalls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Notify, watch};
use tokio::time::{Duration, Instant, sleep, timeout};

/// Checks of the membership are a multiple of this apart, so that a burst of changes causes one.
const MEMBERS_PAUSE: Duration = Duration::from_millis(250);
/// A change of voters takes up to two log entries.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(500);
/// A node that is silent for so long no longer counts as able to take part in an undrop.
const DOWN_AFTER: Duration = Duration::from_secs(30);
/// Entries that a node may lack and count as current.
const NEARLY_CURRENT: u64 = 100;

/// Removal requests of nodes that lost their state: the incarnation to rejoin with, and whether the removal
/// is done. A node that loses its state again must be removed again.
#[derive(Clone, Default)]
pub(crate) struct RemovalRequests {
    requests: Arc<Mutex<BTreeMap<NodeId, (u64, bool)>>>,
    added: Arc<Notify>,
}

impl RemovalRequests {
    /// Returns true if the node has been removed, and otherwise queues the removal.
    pub(crate) fn request(&self, node: NodeId, incarnation: u64) -> bool {
        let mut all = self.requests.lock();
        if all.get(&node) == Some(&(incarnation, true)) {
            all.remove(&node);
            return true;
        }
        all.insert(node, (incarnation, false));
        self.added.notify_one();
        false
    }

    /// Called when this node does not lead. Nodes repeat their requests to the next leader.
    fn forget(&self) {
        self.requests.lock().clear();
    }

    fn next(&self) -> Option<(NodeId, u64)> {
        self.requests
            .lock()
            .iter()
            .find(|(_, (_, is_out))| !is_out)
            .map(|(node, (incarnation, _))| (*node, *incarnation))
    }

    fn done(&self, node: NodeId, incarnation: u64) {
        if let Some(asked) = self.requests.lock().get_mut(&node).filter(|asked| asked.0 == incarnation) {
            asked.1 = true;
        }
    }
}

/// Makes one membership change at a time while this node leads.
pub(crate) struct MembershipManager {
    pub(crate) raft: Raft,
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) map: watch::Receiver<Arc<PartitionMap>>,
    pub(crate) replies: LastReplies,
    pub(crate) failed: watch::Receiver<FailedNodes>,
    pub(crate) removals: RemovalRequests,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) peers: Arc<dyn PeerNetwork>,
    /// The numbers of configured nodes and of initial voters.
    pub(crate) configured: (usize, usize),
    pub(crate) replace_after: Duration,
}

impl MembershipManager {
    pub(crate) async fn run(self) {
        let mut leads_since = None;
        let mut metrics = self.raft.metrics();
        let mut map = self.map.clone();
        let mut nodes = self.peers.node_changes();
        let mut checked = Instant::now();
        loop {
            let into_pause = checked.elapsed().as_nanos() % MEMBERS_PAUSE.as_nanos();
            sleep(MEMBERS_PAUSE - Duration::from_nanos(into_pause as u64)).await;
            let run = begin_run();
            map.mark_unchanged();
            nodes.mark_unchanged();
            let seen = metrics.borrow_watched().clone();
            if seen.running_state.is_err() {
                return;
            }
            let leads = leader_of(&seen) == Some(self.node.0) && seen.membership_config.log_id().is_some();
            let mut settled_for = Duration::ZERO;
            if leads {
                let since = *leads_since.get_or_insert_with(Instant::now);
                settled_for = self.step(&seen, since).await;
            } else {
                leads_since = None;
                self.removals.forget();
            }
            drop(run);
            checked = Instant::now();
            tokio::select! {
                biased;
                () = until_group_changes(&mut metrics, &seen) => {}
                () = self.removals.added.notified() => {}
                () = self.acknowledged.found_rollback.notified() => {}
                Ok(()) = map.changed(), if leads => {}
                Ok(()) = nodes.changed(), if leads => {}
                () = sleep(settled_for), if leads => {}
            }
        }
    }

    /// Makes the next change, if any. Returns for how long neither time nor the nodes' replies can call for another.
    async fn step(&self, seen: &Metrics, since: Instant) -> Duration {
        let now = Instant::now();
        let membership = seen.membership_config.membership();
        if let Some((node, incarnation)) = self.removals.next() {
            if self.remove(node, seen).await {
                self.removals.done(node, incarnation);
            }
            return Duration::ZERO;
        }
        if let Some(&node) = self.acknowledged.rolled_back(seen.vote.leader_id).first() {
            // This keeps the node from voting meanwhile. It is removed even if it does not understand the
            // request.
            let _ = self.peers.ask(node, OrderRejoin, NOTIFY_TIMEOUT).await;
            self.remove(node, seen).await;
            return Duration::ZERO;
        }
        let map = self.map.borrow().clone();
        let is_up = |node: NodeId| node == self.node || self.replies.silence(node.0, since, now) < DOWN_AFTER;
        // A database may have been dropped since the removal began.
        let may_leave = |node: NodeId| map.is_vacated(node) && map.dropped_at_risk(node, is_up).is_none();
        let is_out = |node: &NodeId| map.roster.removed.contains(node) || may_leave(*node);
        let known = self.peers.nodes().into_iter().chain(map.nodes.keys().copied());
        let nodes: BTreeSet<NodeId> = known.filter(|node| !is_out(node)).collect();
        let missing = nodes.iter().copied().find(|id| membership.get_node(&id.0).is_none());
        let learner_out = membership.non_write_voter_ids().map(NodeId).find(is_out);
        let vacated = |node: &&NodeId| may_leave(**node) && membership.get_node(&node.0).is_none();
        if let Some(learner) = missing {
            self.add(learner).await;
        } else if self.needs_cluster_id() {
            self.assign_cluster_id().await;
        } else if membership.get_joint_config().len() > 1 {
            // Complete the joint change of a previous leader first.
            let last: BTreeSet<u64> = membership.get_joint_config().last().cloned().unwrap_or_default();
            self.change(ChangeMembers::ReplaceAllVoters(last), true, "completed a change of voters").await;
        } else if let Some(node) = learner_out {
            let message = format!("{node} no longer receives the cluster map");
            self.change(ChangeMembers::RemoveNodes([node.0].into()), false, &message).await;
            self.acknowledged.forget(node);
        } else if let Some(&node) = map.roster.leaving.iter().find(vacated) {
            self.end_removal(node, seen).await;
        } else {
            let members = self.members(seen, since, now);
            let wanted = self.wanted_voters(nodes.iter().filter(|node| !map.is_leaving(**node)).count());
            if let Some(change) = voters::next(&members, wanted, self.replace_after) {
                self.change_voters(change).await;
            } else if map.roster.leaving.is_empty() {
                return voters::settled_for(&members, wanted, self.replace_after);
            }
        }
        Duration::ZERO
    }

    /// The configured number, until the cluster has other nodes than the configured ones.
    fn wanted_voters(&self, nodes: usize) -> usize {
        match self.configured {
            (configured, voters) if configured == nodes && voters > 0 => voters,
            _ => MapConfig::voters_among(nodes),
        }
    }

    /// The last step of a removal. It follows the change of Raft's members in the log, so a node is shut out only once
    /// no majority depends on it.
    async fn end_removal(&self, node: NodeId, seen: &Metrics) {
        // Each attempt needs its own number: the map answers a repeated one as before.
        let number = u64::MAX - 1 - seen.last_log_index.unwrap_or(0);
        if self.write(number, Command::EndRemoval(node)).await {
            tracing::info!(node = %self.node, removed = %node, "removed a node from the cluster");
        }
    }

    /// Proposes a command of the leader's own. Its number must be above those of the node's other proposals.
    async fn write(&self, number: u64, command: Command) -> bool {
        let id = ProposalId { node: self.node, incarnation: self.incarnation, number };
        let writing = self.raft.client_write(Proposals(vec![MapProposal { id, command }]));
        matches!(timeout(CHANGE_TIMEOUT, writing).await, Ok(Ok(written)) if written.data.0.iter().all(Result::is_ok))
    }

    /// Removes a node that lost state, which also resets its replication progress. True once that is
    /// committed.
    async fn remove(&self, node: NodeId, seen: &Metrics) -> bool {
        let membership = seen.membership_config.membership();
        let votes = membership.voter_ids().any(|id| id == node.0);
        let is_out = if membership.get_node(&node.0).is_some() {
            let ids = [node.0].into();
            let change =
                if votes { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
            self.change(change, false, &format!("{node} has lost its copy of the cluster map and rejoins"))
                .await
        } else {
            // Metrics show a membership from when it is appended. The removal counts once it is committed.
            seen.last_applied >= *seen.membership_config.log_id()
                && matches!(
                    timeout(CHANGE_TIMEOUT, self.raft.ensure_linearizable(ReadPolicy::ReadIndex)).await,
                    Ok(Ok(_))
                )
        };
        if is_out {
            self.acknowledged.forget(node);
        }
        is_out
    }

    /// Whether the cluster has nodes and no id yet.
    fn needs_cluster_id(&self) -> bool {
        let map = self.map.borrow();
        map.cluster.is_none() && !map.nodes.is_empty()
    }

    async fn assign_cluster_id(&self) {
        // The id is unique to this leader, and the map keeps only the first.
        let id = ClusterId(u128::from(self.incarnation) << 64 | u128::from(self.node.0));
        match self.write(u64::MAX, Command::NameCluster(id)).await {
            true => tracing::info!(node = %self.node, %id, "named the cluster"),
            false => tracing::info!(node = %self.node, "cannot name the cluster yet"),
        }
    }

    async fn add(&self, learner: NodeId) {
        match timeout(CHANGE_TIMEOUT, self.raft.add_learner(learner.0, EmptyNode {}, false)).await {
            Ok(Ok(_)) => tracing::info!(node = %self.node, %learner, "added a node to the cluster map"),
            Ok(Err(error)) => {
                tracing::info!(node = %self.node, %learner, %error, "cannot add a node to the map yet");
                report_failure(format!("{learner} cannot be added to the map: {error}"));
            }
            Err(_) => tracing::warn!(node = %self.node, %learner, "adding a node to the map takes long"),
        }
    }

    fn members(&self, seen: &Metrics, since: Instant, now: Instant) -> Vec<RaftMember> {
        let map = self.map.borrow().clone();
        let membership = seen.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let last = seen.last_log_index.unwrap_or(0);
        let replicated = |id: &u64| {
            let at = seen.replication.as_ref().and_then(|all| all.get(id)).copied().flatten();
            at.is_some_and(|at| at.index + NEARLY_CURRENT >= last)
        };
        let member = |id: &u64| {
            let me = *id == self.node.0;
            // An unregistered node counts as a fault domain of its own.
            let record = map.nodes.get(&NodeId(*id));
            let failed_for = self.failed.borrow().failed_for(NodeId(*id), now);
            let silent = self.replies.silence(*id, since, now).max(failed_for);
            RaftMember {
                node: NodeId(*id),
                fault_domain: record.map_or_else(|| format!("node {id}"), |r| r.fault_domain.clone()),
                votes: voters.contains(id),
                silent: if me { Duration::ZERO } else { silent },
                is_current: me || (record.is_some() && replicated(id)),
                leaves: map.is_leaving(NodeId(*id)),
            }
        };
        membership.nodes().map(|(id, _)| member(id)).collect()
    }

    async fn change_voters(&self, change: VoterChange) {
        match change {
            VoterChange::Add(node) => {
                let added = ChangeMembers::AddVoterIds([node.0].into());
                self.change(added, true, &format!("{node} votes on the cluster map now")).await;
            }
            VoterChange::Demote(node) => {
                let removed = ChangeMembers::RemoveVoters([node.0].into());
                self.change(removed, true, &format!("{node} no longer votes on the cluster map")).await;
            }
            VoterChange::Replace { gone, by } => {
                let membership = self.raft.metrics().borrow_watched().membership_config.clone();
                let mut voters: BTreeSet<u64> = membership.membership().voter_ids().collect();
                voters.remove(&gone.0);
                voters.insert(by.0);
                let message = format!("{by} votes on the cluster map in the place of {gone}");
                self.change(ChangeMembers::ReplaceAllVoters(voters), true, &message).await;
            }
        }
    }

    /// With `retain`, former voters stay as learners, so they receive the map if they return.
    async fn change(&self, change: ChangeMembers<u64, EmptyNode>, retain: bool, message: &str) -> bool {
        match timeout(CHANGE_TIMEOUT, self.raft.change_membership(change, retain)).await {
            Ok(Ok(_)) => {
                tracing::info!(node = %self.node, "{message}");
                return true;
            }
            Ok(Err(error)) => {
                tracing::warn!(node = %self.node, %error, "cannot change the voters yet");
                report_failure(format!("the map's voters cannot be changed: {error}"));
            }
            Err(_) => tracing::warn!(node = %self.node, "a change of voters takes long"),
        }
        false
    }
}

/// Waits for another leader, vote or membership than in `seen`, or for the end of Raft.
async fn until_group_changes(metrics: &mut MetricsReceiver, seen: &Metrics) {
    let group = |of: &Metrics| (leader_of(of), of.vote, *of.membership_config.log_id());
    let _ = metrics.wait_until(|now| now.running_state.is_err() || group(now) != group(seen)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_loss_needs_a_second_removal() {
        let (departures, node) = (RemovalRequests::default(), NodeId(1));
        assert!(!departures.request(node, 7));
        departures.done(node, 7);
        // The node missed the confirmation and rejoined under another leader.
        assert!(!departures.request(node, 9));
        departures.done(node, 7);
        assert!(!departures.request(node, 9), "that was for the loss before");
        departures.done(node, 9);
        assert!(departures.request(node, 9));
        assert_eq!(departures.next(), None);
        // In a later term, this request would remove a node that has already rejoined.
        assert!(!departures.request(node, 11));
        departures.forget();
        assert_eq!(departures.next(), None);
    }
}
