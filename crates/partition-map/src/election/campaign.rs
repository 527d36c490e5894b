//! The task that polls the voters and starts elections.

use super::schedule::{ElectionTimes, RecentTerms, Schedule};
use crate::contact::{LeaderContact, disk_wait};
use crate::fitness::HandoverAttempts;
use crate::network::VOTE_DEADLINE;
use crate::store::{LogStore, Raft};
use crate::types::{Metrics, MetricsReceiver, leader_of};
use crate::wire::{Poll, WouldVote};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use quorate_model::NodeId;
use quorate_tasks::{Backoff, begin_run};
use quorate_transport::{PeerNetwork, TypedCalls};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::broadcast;
use tokio::time::{Duration, Instant, sleep_until, timeout, timeout_at};

/// The limit of the first poll, and how long a willing majority waits for the leader to object.
const POLL_TIMEOUT: Duration = Duration::from_millis(60);
/// How often a leader or learner checks whether its role has changed.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Campaign {
    pub(crate) node: NodeId,
    pub(crate) schedule: Schedule,
    pub(crate) raft: Raft,
    pub(crate) peers: Arc<dyn PeerNetwork>,
    pub(crate) store: LogStore,
    pub(crate) contact: Arc<LeaderContact>,
}

impl Campaign {
    pub(crate) fn times(lease: Duration, min_ms: u64, max_ms: u64) -> Schedule {
        Schedule { lease, min: Duration::from_millis(min_ms), max: Duration::from_millis(max_ms) }
    }
}

/// Runs until Raft has stopped.
pub(crate) async fn run(campaign: Campaign) {
    let mut lost = campaign.peers.on_lost();
    let mut metrics = campaign.raft.metrics();
    let mut stopping = metrics.clone();
    let mut lost_at: Option<Instant> = None;
    let mut last_attempt = None;
    let poll_timeouts = Backoff::new(POLL_TIMEOUT, campaign.schedule.lease.max(POLL_TIMEOUT));
    let mut polls_in_a_row: u32 = 0;
    let mut recent_terms = RecentTerms::default();
    let mut verdicts = campaign.contact.verdict_changes();
    let mut handovers = HandoverAttempts::default();
    loop {
        let run = begin_run();
        let now = Instant::now();
        let last_contact = campaign.contact.last_contact();
        // Later contact with the leader cancels a lost connection.
        lost_at = lost_at.filter(|at| *at >= last_contact);
        let delay = campaign.contact.fitness(campaign.node).election_delay(campaign.schedule.lease);
        let challenges = campaign.contact.prefers(campaign.node) && handovers.is_due(now);
        let times = {
            let seen = metrics.borrow_watched();
            let factor = recent_terms.factor(seen.current_term, now);
            campaign.rank(&seen).map(|(rank, candidates)| ElectionTimes {
                last_contact,
                leader_lost: lost_at.is_some(),
                rank,
                candidates,
                last_attempt,
                asked_to_vote: campaign.contact.asked_to_vote(),
                factor,
                disk_wait: disk_wait(campaign.store.commit_time()),
                delay,
                challenges,
            })
        };
        let wake = times.map_or(now + IDLE_INTERVAL, |times| campaign.schedule.due(times));
        if let Some(times) = times.filter(|_| wake <= now) {
            // Round trips may be slower than the last poll allowed.
            polls_in_a_row = match last_attempt {
                Some(at) if at > last_contact || challenges => polls_in_a_row.saturating_add(1),
                _ => 1,
            };
            let poll_timeout = poll_timeouts.delay_after(polls_in_a_row);
            let has_campaigned = campaign.attempt(&mut metrics, poll_timeout, times).await;
            if has_campaigned && challenges {
                handovers.record(campaign.schedule.lease, now);
            }
            last_attempt = Some(Instant::now());
            continue;
        }
        drop(run);
        tokio::select! {
            () = sleep_until(wake) => {}
            Ok(()) = verdicts.changed() => {}
            gone = lost.recv() => match gone {
                Ok(node) if leader_of(&metrics.borrow_watched()) == Some(node.0) => lost_at = Some(Instant::now()),
                Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
                Err(broadcast::error::RecvError::Closed) => return,
            },
            _ = stopping.wait_until(|m| m.running_state.is_err()) => return,
        }
    }
}

impl Campaign {
    /// This voter's rank among the candidates, and their number.
    fn rank(&self, metrics: &Metrics) -> Option<(u32, u32)> {
        if metrics.state == ServerState::Leader {
            return None;
        }
        let membership = metrics.membership_config.membership();
        let mut voters: Vec<u64> = membership.voter_ids().collect();
        voters.retain(|id| Some(*id) != leader_of(metrics));
        voters.sort_unstable();
        let rank = voters.iter().position(|id| *id == self.node.0)?;
        Some((u32::try_from(rank).ok()?, u32::try_from(voters.len()).ok()?))
    }

    /// Polls the voters and starts an election if a majority agrees. Returns whether one agreed.
    async fn attempt(
        &self,
        metrics: &mut MetricsReceiver,
        poll_timeout: Duration,
        times: ElectionTimes,
    ) -> bool {
        let (leader, term, configs) = {
            let seen = metrics.borrow_and_update();
            (
                leader_of(&seen),
                seen.current_term,
                seen.membership_config.membership().get_joint_config().clone(),
            )
        };
        let activity = || {
            // A challenged leader goes on sending, which is no news.
            let is_challenged = times.challenges && self.contact.prefers(self.node);
            let last_contact = (!is_challenged).then(|| self.contact.last_contact());
            (last_contact, self.contact.asked_to_vote())
        };
        let before = activity();
        // An election, possibly of this node, may have begun or ended during the poll.
        if !self.poll(leader, &configs, poll_timeout, times).await || activity() != before {
            return false;
        }
        let state = if times.challenges { "has a fault or a broken link" } else { "is unreachable" };
        tracing::info!(node = %self.node, former = ?leader, "the map's leader {state}; starting an election");
        if self.raft.trigger().elect(false).await.is_ok() {
            let decided = |m: &Metrics| leader_of(m).is_some_and(|new| Some(new) != leader);
            // Storing its own vote tells this node how slow disks are now.
            let _ = timeout(VOTE_DEADLINE, metrics.wait_until(|m| m.current_term > term)).await;
            let times = ElectionTimes { disk_wait: disk_wait(self.store.commit_time()), ..times };
            // The voters first let a challenged leader's lease run out.
            let lease = if times.challenges { self.schedule.lease } else { Duration::ZERO };
            let _ = timeout(lease + times.election_time(), metrics.wait_until(decided)).await;
        }
        true
    }

    /// Whether a majority (of each configuration in force) would vote for this node, and no leader objects.
    /// A challenged leader cannot object.
    async fn poll(
        &self,
        leader: Option<u64>,
        configs: &[BTreeSet<u64>],
        limit: Duration,
        times: ElectionTimes,
    ) -> bool {
        let factor = times.factor;
        let (begun, limit) = (Instant::now(), limit * factor);
        let question = WouldVote { last: self.store.last() };
        let others = configs.iter().flatten().copied().filter(|id| *id != self.node.0);
        let others: BTreeSet<u64> = others.collect();
        let mut asked: FuturesUnordered<_> = others
            .iter()
            .map(|id| {
                let question = question.clone();
                async move { (*id, self.peers.ask(NodeId(*id), question, limit).await) }
            })
            .collect();
        let mut willing = BTreeSet::from([self.node.0]);
        let challenged = leader.filter(|_| times.challenges);
        let mut leader_pending = !times.challenges && leader.is_some_and(|id| others.contains(&id));
        let enough = |willing: &BTreeSet<u64>| {
            configs.iter().all(|config| config.intersection(willing).count() * 2 > config.len())
        };
        while leader_pending || !enough(&willing) {
            let deadline = begun + if enough(&willing) { POLL_TIMEOUT * factor } else { limit };
            let Ok(Some((id, answer))) = timeout_at(deadline, asked.next()).await else { break };
            leader_pending &= leader != Some(id);
            match answer {
                Ok(Some(Poll::Yes)) => {
                    willing.insert(id);
                }
                Ok(Some(Poll::Leading)) if challenged != Some(id) => return false,
                _ => {}
            }
        }
        enough(&willing)
    }
}
