//! Tracks the last contact with a leader, and this node's own leadership.

use crate::types::{Metrics, Vote};
use crate::wire::Poll;
use openraft::ServerState;
use parking_lot::Mutex;
use quorate_model::NodeId;
use tokio::time::{Duration, Instant};

/// Who leads the map, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// This node leads, has applied all entries of earlier terms, and reached a quorum recently.
    pub is_me: bool,
}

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
}

/// Written by the Raft service and the metrics task, and read for elections.
pub(crate) struct LeaderContact(Mutex<ContactState>);

impl LeaderContact {
    pub(crate) fn new(now: Instant) -> Self {
        let vote = Vote::default();
        LeaderContact(Mutex::new(ContactState {
            last_contact: now,
            reported_at: now,
            vote,
            leads: false,
            since_quorum: None,
            quorum_timeout: Duration::ZERO,
            asked_to_vote: None,
        }))
    }

    /// Records a leader's request, unless that leader was deposed.
    pub(crate) fn record_request(&self, leader: &Vote, now: Instant) {
        let mut seen = self.0.lock();
        if *leader >= seen.vote {
            seen.last_contact = now;
        }
    }

    pub(crate) fn record_vote_request(&self, now: Instant) {
        self.0.lock().asked_to_vote = Some(now);
    }

    /// When another node's election was last seen.
    pub(crate) fn asked_to_vote(&self) -> Option<Instant> {
        self.0.lock().asked_to_vote
    }

    pub(crate) fn record_metrics(&self, metrics: &Metrics, quorum_timeout: Duration, now: Instant) {
        let mut seen = self.0.lock();
        seen.quorum_timeout = quorum_timeout;
        seen.reported_at = now;
        seen.vote = metrics.vote;
        seen.leads = metrics.state == ServerState::Leader;
        if seen.leads {
            // A deposed leader must not start an election immediately.
            seen.last_contact = now;
        }
        seen.since_quorum = metrics.millis_since_quorum_ack.map(Duration::from_millis);
    }

    pub(crate) fn last_contact(&self) -> Instant {
        self.0.lock().last_contact
    }

    /// The answer to a poll. `is_current`: the asker's log is at least as recent as this node's.
    pub(crate) fn would_vote(&self, is_current: bool, lease: Duration, now: Instant) -> Poll {
        if self.leads(now) {
            return Poll::Leading;
        }
        let misses_leader = now.saturating_duration_since(self.last_contact()) >= lease;
        if misses_leader && is_current { Poll::Yes } else { Poll::No }
    }

    /// Whether this node leads and reached a quorum recently. Stays true briefly while Raft waits for a slow
    /// disk.
    pub(crate) fn leads(&self, now: Instant) -> bool {
        let seen = *self.0.lock();
        let silent = now.saturating_duration_since(seen.reported_at);
        seen.leads && seen.since_quorum.is_some_and(|since| since + silent < seen.quorum_timeout)
    }
}

pub(crate) fn leadership(metrics: &Metrics, quorum_timeout: Duration) -> Leadership {
    let leads = metrics.state == ServerState::Leader;
    let alone =
        leads && metrics.millis_since_quorum_ack.is_none_or(|ms| Duration::from_millis(ms) >= quorum_timeout);
    // A new leader begins its term with an entry of its own; once that is applied, everything before it is.
    let caught_up = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
    Leadership {
        leader: metrics.current_leader.filter(|_| !alone).map(NodeId),
        term: metrics.current_term,
        is_me: leads && !alone && caught_up,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn report(state: ServerState, since_quorum: Option<u64>) -> Metrics {
        let mut metrics = Metrics::new_initial(1);
        metrics.state = state;
        metrics.current_term = 3;
        metrics.vote = Vote::new_committed(3, 1);
        metrics.current_leader = Some(1);
        metrics.millis_since_quorum_ack = since_quorum;
        metrics
    }

    #[test]
    fn a_leader_counts_once_it_has_applied_an_entry_of_its_term() {
        let mut metrics = report(ServerState::Leader, Some(0));
        assert!(!leadership(&metrics, TIMEOUT).is_me);
        metrics.last_applied = Some(openraft::LogId::new(openraft::CommittedLeaderId::new(2, 1), 9));
        assert!(!leadership(&metrics, TIMEOUT).is_me);
        metrics.last_applied = Some(openraft::LogId::new(openraft::CommittedLeaderId::new(3, 1), 10));
        assert_eq!(
            leadership(&metrics, TIMEOUT),
            Leadership { leader: Some(NodeId(1)), term: 3, is_me: true }
        );
        metrics.millis_since_quorum_ack = Some(1000);
        assert_eq!(leadership(&metrics, TIMEOUT), Leadership { leader: None, term: 3, is_me: false });
    }

    #[test]
    fn a_leader_that_waits_for_its_disk_leads_for_a_while() {
        let start = Instant::now();
        let contact = LeaderContact::new(start);
        contact.record_metrics(&report(ServerState::Leader, Some(100)), TIMEOUT, start);
        assert!(contact.leads(start + Duration::from_millis(899)));
        assert!(!contact.leads(start + Duration::from_millis(900)));
        contact.record_metrics(&report(ServerState::Follower, None), TIMEOUT, start);
        assert!(!contact.leads(start));
    }

    #[test]
    fn a_deposed_leader_is_not_heard() {
        let start = Instant::now();
        let contact = LeaderContact::new(start);
        contact.record_metrics(&report(ServerState::Follower, None), TIMEOUT, start);
        let later = start + Duration::from_millis(5);
        contact.record_request(&Vote::new_committed(2, 2), later);
        assert_eq!(contact.last_contact(), start);
        contact.record_request(&Vote::new_committed(3, 1), later);
        assert_eq!(contact.last_contact(), later);
    }

    #[test]
    fn only_a_voter_that_misses_the_leader_agrees_to_an_election() {
        let (start, lease) = (Instant::now(), Duration::from_millis(250));
        let contact = LeaderContact::new(start);
        assert_eq!(contact.would_vote(true, lease, start + lease / 2), Poll::No);
        assert_eq!(contact.would_vote(true, lease, start + lease), Poll::Yes);
        assert_eq!(contact.would_vote(false, lease, start + lease), Poll::No);
        contact.record_metrics(&report(ServerState::Leader, Some(0)), TIMEOUT, start);
        assert_eq!(contact.would_vote(true, lease, start + lease), Poll::Leading);
    }
}
