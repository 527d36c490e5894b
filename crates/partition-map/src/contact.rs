//! Tracks the last contact with a leader, and this node's own leadership.

use crate::fitness::{FailedNodes, HandoverAttempts, LeaderFitness, handover_time};
use crate::types::{Metrics, Vote, leader_of};
use crate::wire::Poll;
use openraft::ServerState;
use parking_lot::Mutex;
use quorate_model::NodeId;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

/// Who leads the map, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// This node leads, has applied all entries of earlier terms, and reached a quorum recently.
    pub is_me: bool,
}

/// Raft's lease begins when its core takes a request, some time after the arrival.
const LEASE_MARGIN: Duration = Duration::from_millis(25);
/// The most that a slow disk adds to a timeout. A leader that is slower is better replaced.
const LONGEST_DISK_WAIT: Duration = Duration::from_secs(10);

/// The time that Raft may spend on flushes in one round: its own, the other side's, and one that was under way.
pub(crate) fn disk_wait(commit_time: Duration) -> Duration {
    (3 * commit_time).min(LONGEST_DISK_WAIT)
}

/// A leader that has not reached a quorum for this long stops reporting itself as the leader.
pub(crate) fn quorum_timeout(lease: Duration, commit_time: Duration) -> Duration {
    lease + Duration::from_millis(750) + disk_wait(commit_time)
}

#[derive(Clone, Copy, Debug)]
struct ContactState {
    last_contact: Instant,
    reported_at: Instant,
    vote: Vote,
    leads: bool,
    since_quorum: Option<Duration>,
    quorum_timeout: Duration,
    asked_to_vote: Option<Instant>,
    /// Requests name the leader too, because the metrics stand still while Raft waits for its disk.
    leader: Option<NodeId>,
    vote_since: Instant,
    /// A leader whose requests are refused, and until when.
    ignored: Option<(NodeId, Instant)>,
    silent_until: Instant,
    silences: HandoverAttempts,
}

/// Written by the Raft service and the metrics task, and read for elections.
pub(crate) struct LeaderContact {
    state: Mutex<ContactState>,
    failed: watch::Receiver<FailedNodes>,
}

impl LeaderContact {
    pub(crate) fn new(failed: watch::Receiver<FailedNodes>, now: Instant) -> Self {
        let vote = Vote::new(0, 0);
        let state = Mutex::new(ContactState {
            last_contact: now,
            reported_at: now,
            vote,
            leads: false,
            since_quorum: None,
            quorum_timeout: Duration::ZERO,
            asked_to_vote: None,
            leader: None,
            vote_since: now,
            ignored: None,
            silent_until: now,
            silences: HandoverAttempts::default(),
        });
        LeaderContact { state, failed }
    }

    pub(crate) fn verdict_changes(&self) -> watch::Receiver<FailedNodes> {
        self.failed.clone()
    }

    pub(crate) fn fitness(&self, node: NodeId) -> LeaderFitness {
        self.failed.borrow().fitness(node)
    }

    /// Whether there is a leader, and `candidate` would be a better one by this node's verdicts.
    pub(crate) fn prefers(&self, candidate: NodeId) -> bool {
        let leader = self.state.lock().leader;
        leader.is_some_and(|leader| self.fitness(candidate) > self.fitness(leader))
    }

    /// Records a leader's request, unless that leader was deposed.
    pub(crate) fn record_request(&self, leader: &Vote, now: Instant) {
        let mut seen = self.state.lock();
        if *leader >= seen.vote {
            seen.last_contact = now;
            seen.leader = Some(NodeId(leader.leader_id.node_id));
        }
    }

    /// Returns how long the request must wait. Raft grants no vote within the leader's lease, so for a better candidate
    /// this node ignores the leader and lets the lease run out.
    pub(crate) fn record_vote_request(&self, candidate: NodeId, lease: Duration, now: Instant) -> Duration {
        let is_preferred = self.prefers(candidate);
        let mut seen = self.state.lock();
        let mut wait = Duration::ZERO;
        if is_preferred && !seen.leads {
            seen.ignored = seen.leader.map(|leader| (leader, now + handover_time(lease)));
            wait = (seen.last_contact + lease + LEASE_MARGIN).saturating_duration_since(now);
        }
        seen.asked_to_vote = Some(now + wait);
        wait
    }

    pub(crate) fn ignores(&self, leader: NodeId, now: Instant) -> bool {
        self.state.lock().ignored.is_some_and(|(node, until)| node == leader && now < until)
    }

    /// Makes this leader send nothing for one election's time, so that the voters elect another. Unlike openraft's
    /// transfer of leadership, this works with a hung disk and with voters of 0.9. Returns whether a silence has begun.
    pub(crate) fn fall_silent_if_due(&self, lease: Duration, now: Instant) -> bool {
        let mut seen = self.state.lock();
        // A new leader first passes on its log, which may be why it was elected.
        let is_due = now >= seen.vote_since + handover_time(lease) && seen.silences.is_due(now);
        if is_due {
            seen.silences.record(lease, now);
            seen.silent_until = now + handover_time(lease);
        }
        is_due
    }

    pub(crate) fn is_silent(&self, now: Instant) -> bool {
        now < self.state.lock().silent_until
    }

    /// When another node's election was last seen.
    pub(crate) fn asked_to_vote(&self) -> Option<Instant> {
        self.state.lock().asked_to_vote
    }

    pub(crate) fn record_metrics(
        &self,
        metrics: &Metrics,
        since_quorum: Option<Duration>,
        quorum_timeout: Duration,
        now: Instant,
    ) {
        let mut seen = self.state.lock();
        seen.quorum_timeout = quorum_timeout;
        seen.reported_at = now;
        if seen.vote != metrics.vote {
            seen.vote = metrics.vote;
            seen.vote_since = now;
            seen.leader = leader_of(metrics).map(NodeId);
            seen.silent_until = seen.silent_until.min(now);
        }
        seen.leads = metrics.state == ServerState::Leader;
        if seen.leads {
            // A deposed leader must not start an election immediately.
            seen.last_contact = now;
        }
        seen.since_quorum = since_quorum;
    }

    pub(crate) fn last_contact(&self) -> Instant {
        self.state.lock().last_contact
    }

    /// The answer to a poll. `is_current`: the asker's log is at least as recent as this node's.
    pub(crate) fn would_vote(&self, asker: NodeId, is_current: bool, lease: Duration, now: Instant) -> Poll {
        if is_current && self.prefers(asker) {
            return Poll::Yes;
        }
        if self.leads(now) {
            return Poll::Leading;
        }
        let delay = self.fitness(asker).election_delay(lease);
        let misses_leader = now.saturating_duration_since(self.last_contact()) >= lease + delay;
        if misses_leader && is_current { Poll::Yes } else { Poll::No }
    }

    /// Whether this node leads and reached a quorum recently. Stays true briefly while Raft waits for a slow
    /// disk.
    pub(crate) fn leads(&self, now: Instant) -> bool {
        let seen = *self.state.lock();
        let silent = now.saturating_duration_since(seen.reported_at);
        seen.leads
            && now >= seen.silent_until
            && seen.since_quorum.is_some_and(|since| since + silent < seen.quorum_timeout)
    }
}

/// The age of a leader's latest request that a quorum has acknowledged. Reads the clock.
pub(crate) fn since_quorum(metrics: &Metrics) -> Option<Duration> {
    if metrics.membership_config.voter_ids().eq([metrics.id]) {
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.map(|sent| openraft::Instant::elapsed(&*sent))
}

pub(crate) fn leadership(
    metrics: &Metrics,
    since_quorum: Option<Duration>,
    quorum_timeout: Duration,
) -> Leadership {
    let leads = metrics.state == ServerState::Leader;
    let alone = leads && since_quorum.is_none_or(|since| since >= quorum_timeout);
    // A new leader begins its term with an entry of its own; once that is applied, everything before it is.
    let caught_up = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
    Leadership {
        leader: leader_of(metrics).filter(|_| !alone).map(NodeId),
        term: metrics.current_term,
        is_me: leads && !alone && caught_up,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LeaderId, LogId};
    use quorate_model::{NodeFault, NodeVerdicts};

    const TIMEOUT: Duration = Duration::from_secs(1);
    const JUST_NOW: Option<Duration> = Some(Duration::ZERO);
    const LEASE: Duration = Duration::from_millis(250);

    fn with_failed(nodes: &[u64], now: Instant) -> LeaderContact {
        let faults = nodes.iter().map(|id| (NodeId(*id), NodeFault::Disk)).collect();
        let mut failed = FailedNodes::default();
        failed.update(&NodeVerdicts { faults, ..NodeVerdicts::new() }, now);
        LeaderContact::new(watch::channel(failed).1, now)
    }

    fn report(state: ServerState) -> Metrics {
        let mut metrics = Metrics::new_initial(if state == ServerState::Leader { 1 } else { 4 });
        metrics.state = state;
        metrics.current_term = 3;
        metrics.vote = Vote::new_committed(3, 1);
        metrics.current_leader = Some(1);
        metrics
    }

    #[test]
    fn a_leader_counts_once_it_has_applied_an_entry_of_its_term() {
        let mut metrics = report(ServerState::Leader);
        assert!(!leadership(&metrics, JUST_NOW, TIMEOUT).is_me);
        metrics.last_applied = Some(LogId::new(LeaderId { term: 2, node_id: 1 }, 9));
        assert!(!leadership(&metrics, JUST_NOW, TIMEOUT).is_me);
        metrics.last_applied = Some(LogId::new(LeaderId { term: 3, node_id: 1 }, 10));
        assert_eq!(
            leadership(&metrics, JUST_NOW, TIMEOUT),
            Leadership { leader: Some(NodeId(1)), term: 3, is_me: true }
        );
        assert_eq!(
            leadership(&metrics, Some(TIMEOUT), TIMEOUT),
            Leadership { leader: None, term: 3, is_me: false }
        );
    }

    #[test]
    fn a_leader_that_has_stepped_down_knows_of_no_leader() {
        let metrics = Metrics { state: ServerState::Learner, ..report(ServerState::Leader) };
        assert_eq!(leadership(&metrics, None, TIMEOUT).leader, None);
    }

    #[test]
    fn a_leader_that_waits_for_its_disk_leads_for_a_while() {
        let start = Instant::now();
        let contact = with_failed(&[], start);
        contact.record_metrics(
            &report(ServerState::Leader),
            Some(Duration::from_millis(100)),
            TIMEOUT,
            start,
        );
        assert!(contact.leads(start + Duration::from_millis(899)));
        assert!(!contact.leads(start + Duration::from_millis(900)));
        contact.record_metrics(&report(ServerState::Follower), None, TIMEOUT, start);
        assert!(!contact.leads(start));
    }

    #[test]
    fn a_failed_leader_is_ignored_only_for_a_better_candidate_and_only_for_a_while() {
        let start = Instant::now();
        let contact = with_failed(&[1, 3], start);
        contact.record_metrics(&report(ServerState::Follower), None, TIMEOUT, start);
        assert_eq!(contact.would_vote(NodeId(2), true, LEASE, start), Poll::Yes);
        assert_eq!(contact.would_vote(NodeId(2), false, LEASE, start), Poll::No);
        assert_eq!(contact.record_vote_request(NodeId(3), LEASE, start), Duration::ZERO);
        assert!(!contact.ignores(NodeId(1), start));
        assert!(contact.record_vote_request(NodeId(2), LEASE, start) > LEASE);
        assert!(contact.ignores(NodeId(1), start + LEASE));
        assert!(!contact.ignores(NodeId(1), start + handover_time(LEASE)));
    }

    #[test]
    fn a_failed_candidate_is_the_last_resort() {
        let start = Instant::now();
        let contact = with_failed(&[3], start);
        assert_eq!(contact.would_vote(NodeId(3), true, LEASE, start + 8 * LEASE), Poll::No);
        assert_eq!(contact.would_vote(NodeId(3), true, LEASE, start + 9 * LEASE), Poll::Yes);
    }

    #[test]
    fn a_deposed_leader_is_not_heard() {
        let start = Instant::now();
        let contact = with_failed(&[], start);
        contact.record_metrics(&report(ServerState::Follower), None, TIMEOUT, start);
        let later = start + Duration::from_millis(5);
        contact.record_request(&Vote::new_committed(2, 2), later);
        assert_eq!(contact.last_contact(), start);
        contact.record_request(&Vote::new_committed(3, 1), later);
        assert_eq!(contact.last_contact(), later);
    }

    #[test]
    fn only_a_voter_that_misses_the_leader_agrees_to_an_election() {
        let (start, lease) = (Instant::now(), Duration::from_millis(250));
        let contact = with_failed(&[], start);
        assert_eq!(contact.would_vote(NodeId(2), true, lease, start + lease / 2), Poll::No);
        assert_eq!(contact.would_vote(NodeId(2), true, lease, start + lease), Poll::Yes);
        assert_eq!(contact.would_vote(NodeId(2), false, lease, start + lease), Poll::No);
        contact.record_metrics(&report(ServerState::Leader), JUST_NOW, TIMEOUT, start);
        assert_eq!(contact.would_vote(NodeId(2), true, lease, start + lease), Poll::Leading);
    }
}
