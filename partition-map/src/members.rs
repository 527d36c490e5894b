//! Who belongs to the Raft group: making it, adding nodes that came later, and giving votes to those who are there.

use crate::answers::Answers;
use crate::rollback::Acknowledgements;
use crate::types::{Metrics, Proposal, ProposalId, Proposals, Raft};
use crate::votes::{self, Change, Member};
use crate::wire::{Answer, Question};
use openraft::error::{InitializeError, RaftError};
use openraft::{ChangeMembers, EmptyNode};
use quorate_model::{ClusterId, Command, NodeId, PartitionMap, Release};
use quorate_transport::{PeerNetwork, Service, decode, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;
use tokio::time::{Duration, Instant, sleep, timeout};

/// Between looks at whether the group exists already.
const FOUND_PAUSE: Duration = Duration::from_millis(50);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the first start of a cluster waits for nodes that do not answer.
const SILENT_GRACE: Duration = Duration::from_secs(5);
/// Between looks at whether a node is missing from the group, or a vote is to go to another.
const MEMBERS_PAUSE: Duration = Duration::from_millis(250);
/// A change of who votes takes two entries of the log.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Entries that a node may lack and count as current.
const NEARLY_CURRENT: u64 = 100;

/// Nodes that have lost their copies and asked to be taken out of the group, each with the life that it will come in with;
/// true once they are out. A node that loses its copy again has to be taken out again.
#[derive(Clone, Default)]
pub(crate) struct Departures(Arc<Mutex<BTreeMap<NodeId, (u64, bool)>>>);

impl Departures {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, (u64, bool)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the node is out of the group; it will be, if it is not.
    pub(crate) fn request(&self, node: NodeId, life: u64) -> bool {
        let mut all = self.all();
        if all.get(&node) == Some(&(life, true)) {
            all.remove(&node);
            return true;
        }
        all.insert(node, (life, false));
        false
    }

    /// This node does not lead any more. Who still wants to leave asks the next leader, and this one again if it is that.
    fn forget(&self) {
        self.all().clear();
    }

    fn next(&self) -> Option<(NodeId, u64)> {
        self.all().iter().find(|(_, (_, is_out))| !is_out).map(|(node, (life, _))| (*node, *life))
    }

    fn done(&self, node: NodeId, life: u64) {
        if let Some(asked) = self.all().get_mut(&node).filter(|asked| asked.0 == life) {
            asked.1 = true;
        }
    }
}

/// Makes the group, if there is none. Only the lowest of the first voters does, and only after a majority of them, and
/// everybody else who can be reached, said that they know of no group: one that exists has a majority that knows of it, so a
/// founder that lost its disk cannot found a second one. Nodes that were emptied together could, while those that still know
/// are down: so whoever does not answer is waited for.
pub(crate) async fn found(
    raft: Raft,
    peers: Arc<dyn PeerNetwork>,
    node: NodeId,
    voters: BTreeSet<NodeId>,
    nodes: BTreeSet<NodeId>,
) {
    if voters.first() != Some(&node) {
        return;
    }
    let begun = Instant::now();
    loop {
        match raft.is_initialized().await {
            Ok(false) => {}
            Ok(true) | Err(_) => return,
        }
        // A node that belongs to a group already will be told so by its leader.
        if let Some(fresh) = ask_all(peers.as_ref(), node, &nodes).await {
            let fresh_voters = voters.iter().filter(|id| fresh.contains(id)).count();
            let all_answered = fresh.len() == nodes.len();
            if fresh_voters * 2 > voters.len() && (all_answered || begun.elapsed() >= SILENT_GRACE) {
                break;
            }
        }
        sleep(FOUND_PAUSE).await;
    }
    let members: BTreeMap<u64, EmptyNode> = voters.iter().map(|id| (id.0, EmptyNode {})).collect();
    match raft.initialize(members).await {
        Ok(()) => tracing::info!(node = %node, voters = voters.len(), "made the partition map"),
        // The leader of an existing group was quicker.
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => tracing::error!(node = %node, %error, "cannot make the partition map"),
    }
}

/// Who says that it knows of no group, this node among them; `None` if somebody knows of one.
async fn ask_all(
    peers: &dyn PeerNetwork,
    node: NodeId,
    nodes: &BTreeSet<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let question = encode(&Question::Status);
    let others: Vec<NodeId> = nodes.iter().copied().filter(|id| *id != node).collect();
    let answers = others.iter().map(|id| peers.call(*id, Service::Map, question.clone(), STATUS_TIMEOUT));
    let mut fresh = BTreeSet::from([node]);
    for (other, answer) in others.iter().zip(futures::future::join_all(answers).await) {
        match answer.ok().and_then(|body| decode(&body).ok()) {
            Some(Answer::Status { initialised: true }) => return None,
            Some(Answer::Status { initialised: false }) => drop(fresh.insert(*other)),
            _ => {}
        }
    }
    Some(fresh)
}

/// Adds configured nodes that are not in the group, as learners, and sees to it that those vote who are there; while this
/// node leads.
pub(crate) struct Tending {
    pub(crate) raft: Raft,
    pub(crate) node: NodeId,
    /// Of this start.
    pub(crate) life: u64,
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) map: watch::Receiver<Arc<PartitionMap>>,
    pub(crate) answers: Answers,
    pub(crate) departures: Departures,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) peers: Arc<dyn PeerNetwork>,
    /// How many are to vote.
    pub(crate) votes: usize,
    pub(crate) replace_after: Duration,
}

impl Tending {
    pub(crate) async fn run(self) {
        let mut leads_since = None;
        loop {
            sleep(MEMBERS_PAUSE).await;
            let seen = {
                let metrics = self.raft.metrics();
                let seen = metrics.borrow();
                if seen.running_state.is_err() {
                    return;
                }
                seen.clone()
            };
            if seen.current_leader != Some(self.node.0) || seen.membership_config.log_id().is_none() {
                leads_since = None;
                self.departures.forget();
                continue;
            }
            let now = Instant::now();
            let since = *leads_since.get_or_insert(now);
            let membership = seen.membership_config.membership();
            if let Some((node, life)) = self.departures.next() {
                if self.take_out(node, &seen).await {
                    self.departures.done(node, life);
                }
                continue;
            }
            if let Some(&node) = self.acknowledged.rolled_back(seen.vote.leader_id).first() {
                // This keeps it from voting meanwhile. It is removed whether or not it understands the question.
                let _ = self.peers.call(node, Service::Map, encode(&Question::Reenter), STATUS_TIMEOUT).await;
                self.take_out(node, &seen).await;
                continue;
            }
            let missing = self.nodes.iter().copied().find(|id| membership.get_node(&id.0).is_none());
            if let Some(learner) = missing {
                self.add(learner).await;
            } else if self.is_nameless() {
                self.name().await;
            } else if membership.get_joint_config().len() > 1 {
                // The leader that began it was lost: what it began is ended first.
                let last: BTreeSet<u64> = membership.get_joint_config().last().cloned().unwrap_or_default();
                self.change(ChangeMembers::ReplaceAllVoters(last), true, "ended a change of who votes").await;
            } else if let Some(change) =
                votes::next(&self.members(&seen, since, now), self.votes, self.replace_after)
            {
                self.give(change).await;
            }
        }
    }

    /// A node that forgot what it promised must not be counted, nor asked to go on where it was. True once it is out.
    async fn take_out(&self, node: NodeId, seen: &Metrics) -> bool {
        let membership = seen.membership_config.membership();
        let votes = membership.voter_ids().any(|id| id == node.0);
        let is_out = if membership.get_node(&node.0).is_some() {
            let ids = [node.0].into();
            let change =
                if votes { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
            self.change(
                change,
                false,
                &format!("{node} has lost its copy of the partition map and comes in anew"),
            )
            .await
        } else {
            // Metrics show a membership from when it is appended. The removal counts once it is committed.
            seen.last_applied >= *seen.membership_config.log_id()
                && self.raft.ensure_linearizable().await.is_ok()
        };
        if is_out {
            self.acknowledged.forget(node);
        }
        is_out
    }

    /// Whether the cluster has no id yet, and every node would understand that it gets one.
    fn is_nameless(&self) -> bool {
        let map = self.map.borrow();
        map.cluster.is_none() && !map.nodes.is_empty() && map.all_understand(Release::V0_2)
    }

    async fn name(&self) {
        // No two leaders make one at the same time, and only the first counts.
        let id = ClusterId(u128::from(self.life) << 64 | u128::from(self.node.0));
        let command = Command::NameCluster(id);
        let proposal =
            Proposal { id: ProposalId { node: self.node, life: self.life, number: u64::MAX }, command };
        match timeout(CHANGE_TIMEOUT, self.raft.client_write(Proposals(vec![proposal]))).await {
            Ok(Ok(_)) => tracing::info!(node = %self.node, %id, "named the cluster"),
            _ => tracing::info!(node = %self.node, "cannot name the cluster yet"),
        }
    }

    async fn add(&self, learner: NodeId) {
        match timeout(CHANGE_TIMEOUT, self.raft.add_learner(learner.0, EmptyNode {}, false)).await {
            Ok(Ok(_)) => tracing::info!(node = %self.node, %learner, "added a node to the partition map"),
            Ok(Err(error)) => {
                tracing::info!(node = %self.node, %learner, %error, "cannot add a node to the map yet");
            }
            Err(_) => tracing::warn!(node = %self.node, %learner, "adding a node to the map takes long"),
        }
    }

    fn members(&self, seen: &Metrics, since: Instant, now: Instant) -> Vec<Member> {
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
            // Who never registered has no domain yet, and shares it with nobody.
            let record = map.nodes.get(&NodeId(*id));
            Member {
                node: NodeId(*id),
                fault_domain: record.map_or_else(|| format!("node {id}"), |r| r.fault_domain.clone()),
                votes: voters.contains(id),
                silent: if me { Duration::ZERO } else { self.answers.silence(*id, since, now) },
                is_current: me || (record.is_some() && replicated(id)),
            }
        };
        membership.nodes().map(|(id, _)| member(id)).collect()
    }

    async fn give(&self, change: Change) {
        match change {
            Change::Add(node) => {
                let added = ChangeMembers::AddVoterIds([node.0].into());
                self.change(added, true, &format!("{node} votes on the partition map now")).await;
            }
            Change::Replace { gone, by } => {
                let membership = self.raft.metrics().borrow().membership_config.clone();
                let mut voters: BTreeSet<u64> = membership.membership().voter_ids().collect();
                voters.remove(&gone.0);
                voters.insert(by.0);
                let told = format!("{by} votes on the partition map in the place of {gone}, which is gone");
                self.change(ChangeMembers::ReplaceAllVoters(voters), true, &told).await;
            }
        }
    }

    /// With `retain`, former voters stay as learners: one that comes back has the map again.
    async fn change(&self, change: ChangeMembers<u64, EmptyNode>, retain: bool, told: &str) -> bool {
        match timeout(CHANGE_TIMEOUT, self.raft.change_membership(change, retain)).await {
            Ok(Ok(_)) => {
                tracing::info!(node = %self.node, "{told}");
                return true;
            }
            Ok(Err(error)) => tracing::warn!(node = %self.node, %error, "cannot change who votes yet"),
            Err(_) => tracing::warn!(node = %self.node, "a change of who votes takes long"),
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_loses_its_copy_again_is_taken_out_again() {
        let (departures, node) = (Departures::default(), NodeId(1));
        assert!(!departures.request(node, 7));
        departures.done(node, 7);
        // It never heard that it was out, and came back under another leader since.
        assert!(!departures.request(node, 9));
        departures.done(node, 7);
        assert!(!departures.request(node, 9), "that was for the loss before");
        departures.done(node, 9);
        assert!(departures.request(node, 9));
        assert_eq!(departures.next(), None);
        // Carried out under a later leadership, it would take out a node that has long been back.
        assert!(!departures.request(node, 11));
        departures.forget();
        assert_eq!(departures.next(), None);
    }
}
