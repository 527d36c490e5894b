//! What the nodes' verdicts mean for leading the map. Pure.
//!
//! Verdicts may be wrong or differ between nodes, and a failed node may have the only complete log. So they never forbid
//! an election: they delay a candidate, or interrupt a leader, for a bounded time.

use quorate_model::{NodeFault, NodeId, NodeVerdicts};
use quorate_tasks::Backoff;
use std::collections::BTreeMap;
use tokio::time::{Duration, Instant};

/// Pauses between a node's attempts to change the leader, during which the present one works undisturbed.
const HANDOVER_BACKOFF: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));
/// Earlier attempts are forgotten if no further one was needed for this long after the pause.
const CALM: Duration = Duration::from_secs(5);

/// The greater one is the better leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaderFitness {
    Failed,
    /// The node passes its verdict, but is one end of a cut pair.
    MissesPeer,
    Sound,
}

impl LeaderFitness {
    /// How long the fitter candidates go first.
    pub(crate) fn election_delay(self, lease: Duration) -> Duration {
        match self {
            LeaderFitness::Failed => 2 * handover_time(lease),
            LeaderFitness::MissesPeer => handover_time(lease),
            LeaderFitness::Sound => Duration::ZERO,
        }
    }
}

/// Within this time a lease ends, and every voter has had its turn to campaign.
pub(crate) fn handover_time(lease: Duration) -> Duration {
    lease + Duration::from_millis(750)
}

/// The nodes that fail their verdicts, and since when.
#[derive(Debug, Default)]
pub(crate) struct FailedNodes(BTreeMap<NodeId, (NodeFault, Instant)>);

impl FailedNodes {
    /// Returns whether anything has changed.
    pub(crate) fn update(&mut self, verdicts: &NodeVerdicts, now: Instant) -> bool {
        let before = std::mem::take(&mut self.0);
        for (node, fault) in &verdicts.faults {
            let since = before.get(node).map_or(now, |(_, since)| *since);
            self.0.insert(*node, (*fault, since));
        }
        self.0 != before
    }

    pub(crate) fn fitness(&self, node: NodeId) -> LeaderFitness {
        let cut = NodeFault::Cut { peer: node };
        if self.0.contains_key(&node) {
            LeaderFitness::Failed
        } else if self.0.values().any(|(fault, _)| *fault == cut) {
            LeaderFitness::MissesPeer
        } else {
            LeaderFitness::Sound
        }
    }

    pub(crate) fn failed_for(&self, node: NodeId, now: Instant) -> Duration {
        self.0.get(&node).map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(*since))
    }
}

/// Spaces a node's attempts to change the leader because of a verdict.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HandoverAttempts {
    count: u32,
    next_at: Option<Instant>,
}

impl HandoverAttempts {
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.next_at.is_none_or(|at| at <= now)
    }

    pub(crate) fn record(&mut self, lease: Duration, now: Instant) {
        let is_repeated = self.next_at.is_some_and(|at| now < at + CALM);
        self.count = if is_repeated { self.count.saturating_add(1) } else { 1 };
        self.next_at = Some(now + handover_time(lease) + HANDOVER_BACKOFF.delay_after(self.count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_keeps_its_age_when_its_kind_changes() {
        let of_first = |fault| NodeVerdicts { faults: [(NodeId(1), fault)].into(), ..NodeVerdicts::new() };
        let start = Instant::now();
        let later = start + CALM;
        let mut failed = FailedNodes::default();
        assert!(failed.update(&of_first(NodeFault::Disk), start));
        assert!(!failed.update(&of_first(NodeFault::Disk), later));
        assert!(failed.update(&of_first(NodeFault::Cut { peer: NodeId(2) }), later));
        assert_eq!(failed.failed_for(NodeId(1), later), CALM);
        let fitness = [1, 2, 3].map(|id| failed.fitness(NodeId(id)));
        assert_eq!(fitness, [LeaderFitness::Failed, LeaderFitness::MissesPeer, LeaderFitness::Sound]);
        assert!(failed.update(&NodeVerdicts::new(), later));
        assert_eq!(failed.failed_for(NodeId(1), later), Duration::ZERO);
    }

    #[test]
    fn attempts_that_do_not_help_become_rare() {
        let start = Instant::now();
        let mut attempts = HandoverAttempts::default();
        let mut made = Vec::new();
        for second in (0..120).chain(300..305) {
            let now = start + Duration::from_secs(second);
            if attempts.is_due(now) {
                attempts.record(Duration::from_millis(250), now);
                made.push(second);
            }
        }
        assert_eq!(made, [0, 4, 11, 24, 49, 98, 300, 304]);
    }
}
