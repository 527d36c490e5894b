//! A coordinator's volatile state for one database: why its term began, and the results of its orders.

use super::order::{Fenced, OrderError, OrderKind, OrderReply, PromoteReply};
use quorate_model::{Epoch, Lsn, NodeId, ReplicaId};
use quorate_tasks::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An order that clients wait for fails this often before its retries slow down.
const PROMPT_TRIES: u32 = 20;

/// The reason of the election that ends a sleep.
pub const WAKE: &str = "it was asleep";

/// The reasons of an election on which later decisions depend. [`Trigger::reason`] is public, and carries them as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionCause {
    Wake,
    /// The primary has stopped in order.
    Retired,
    /// The primary has refused to retire.
    RetireRefused,
    Stalled,
    FaultyNode,
}

impl ElectionCause {
    pub(super) fn encode(self) -> &'static str {
        match self {
            ElectionCause::Wake => WAKE,
            ElectionCause::Retired => "switchover",
            ElectionCause::RetireRefused => "switchover; a transaction was still open",
            ElectionCause::Stalled => "the primary makes no progress",
            ElectionCause::FaultyNode => "the primary's node is faulty",
        }
    }

    fn decode(reason: &str) -> Option<ElectionCause> {
        let all = [
            ElectionCause::Wake,
            ElectionCause::Retired,
            ElectionCause::RetireRefused,
            ElectionCause::Stalled,
            ElectionCause::FaultyNode,
        ];
        all.into_iter().find(|cause| cause.encode() == reason)
    }
}

/// Why a reconfiguration was begun.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Trigger {
    pub reason: String,
    pub reported_by: Option<NodeId>,
    /// From the fault to its detection, as far as the detector knows, milliseconds.
    pub detect_ms: u64,
    pub from: ReplicaId,
    /// The incumbent was only restarted: its position is worth waiting for.
    pub restart: bool,
    pub switchover: bool,
    pub preferred: Option<ReplicaId>,
}

impl Trigger {
    pub fn is_wake(&self) -> bool {
        self.cause() == Some(ElectionCause::Wake)
    }

    /// Whether the election is to move a primary that still answers.
    pub(crate) fn is_eviction(&self) -> bool {
        matches!(self.cause(), Some(ElectionCause::Stalled | ElectionCause::FaultyNode))
    }

    pub(super) fn cause(&self) -> Option<ElectionCause> {
        ElectionCause::decode(&self.reason)
    }

    /// A trigger without detection time, for a primary that may be healthy.
    pub fn new(reason: String, reported_by: NodeId, from: ReplicaId) -> Trigger {
        Trigger {
            reason,
            reported_by: Some(reported_by),
            detect_ms: 0,
            from,
            restart: false,
            switchover: false,
            preferred: None,
        }
    }
}

/// The results of one term's orders. It is not stored: a coordinator that finds a reconfiguration without
/// having its progress starts a new election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TermProgress {
    pub term: Epoch,
    /// Monotonic milliseconds at which the current phase was first seen.
    pub entered_ms: u64,
    pub phase: &'static str,
    pub trigger: Option<Trigger>,
    pub fences: BTreeMap<ReplicaId, Fenced>,
    pub promoted: Option<PromoteReply>,
    /// The attached replicas, with the time of their replies in milliseconds.
    pub attached: BTreeMap<ReplicaId, u64>,
    pub divergent: BTreeSet<ReplicaId>,
    pub barrier: Option<(Epoch, Lsn)>,
    /// The old primary's lease has run out by then.
    pub lease_until_ms: u64,
    pub opened: bool,
    pub retired: bool,
    /// The primary has stopped for sleep.
    pub slept: Option<quorate_model::sleep::SleepOffer>,
    pub checkpointed_ms: Option<u64>,
    /// When the primary last had no long transaction.
    pub no_long_transaction_ms: Option<u64>,
    /// This term's primary is ready to be the source of a rewind.
    pub source_ready: bool,
    /// The end of the pause after earlier moves of the primary.
    pub rests_until_ms: u64,
    /// Until then a stall is put down to absent voters or to overload.
    pub stall_excused_until_ms: u64,
    /// When the primary's start was last seen in its node's work queue.
    pub primary_queued_ms: u64,
    pub in_flight: BTreeSet<(OrderKind, ReplicaId)>,
    pub failures: BTreeMap<(OrderKind, ReplicaId), FailureCount>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FailureCount {
    pub count: u32,
    pub retry_at_ms: u64,
    pub last: OrderError,
}

/// The pause after `count` failures in a row. It does not grow for a node that is out of reach and may return at any time.
fn retry_delay_ms(kind: OrderKind, failure: &OrderError, count: u32, retry_ms: u64) -> u64 {
    let (count, max_factor) = match (kind, failure) {
        (OrderKind::PrepareSource, OrderError::Instance(_)) => (count, 32),
        (OrderKind::Attach | OrderKind::Barrier | OrderKind::Open, OrderError::Instance(_)) => {
            (count.saturating_sub(PROMPT_TRIES), 8)
        }
        _ => return retry_ms,
    };
    let first = Duration::from_millis(retry_ms);
    Backoff::new(first, first * max_factor).delay_after(count).as_millis() as u64
}

impl TermProgress {
    pub fn new(term: Epoch) -> Self {
        TermProgress { term, ..TermProgress::default() }
    }

    /// Records when the phase was first seen. Delays count from then.
    pub fn enter(&mut self, phase: &'static str, now_ms: u64) {
        if self.phase != phase {
            self.phase = phase;
            self.entered_ms = now_ms;
        }
    }

    /// Whether an order is neither in flight nor waiting for its retry.
    pub fn may_send(&self, kind: OrderKind, replica: ReplicaId, now_ms: u64) -> bool {
        !self.in_flight.contains(&(kind, replica))
            && self.failures.get(&(kind, replica)).is_none_or(|f| f.retry_at_ms <= now_ms)
    }

    pub fn failures_of(&self, kind: OrderKind, replica: ReplicaId) -> u32 {
        self.failures.get(&(kind, replica)).map_or(0, |f| f.count)
    }

    /// Records the result of an order.
    pub fn on_reply(
        &mut self,
        kind: OrderKind,
        replica: ReplicaId,
        epoch: Epoch,
        outcome: Result<OrderReply, OrderError>,
        now_ms: u64,
        retry_ms: u64,
    ) {
        self.in_flight.remove(&(kind, replica));
        let reply = match outcome {
            Ok(reply) => reply,
            Err(failure) => {
                if matches!(failure, OrderError::Divergent { .. }) {
                    self.divergent.insert(replica);
                }
                // Only the instance's own errors count towards giving up a rewind.
                if kind == OrderKind::PrepareSource
                    && matches!(failure, OrderError::Instance(_))
                    && self
                        .failures
                        .get(&(kind, replica))
                        .is_some_and(|f| !matches!(f.last, OrderError::Instance(_)))
                {
                    self.failures.remove(&(kind, replica));
                }
                let count = self.failures_of(kind, replica) + 1;
                let retry_at_ms = now_ms + retry_delay_ms(kind, &failure, count, retry_ms);
                self.failures.insert((kind, replica), FailureCount { count, retry_at_ms, last: failure });
                return;
            }
        };
        self.failures.remove(&(kind, replica));
        match (kind, reply) {
            (OrderKind::Fence, OrderReply::Fenced(fenced)) => {
                if fenced.lease_left_ms > 0 {
                    self.lease_until_ms = self.lease_until_ms.max(now_ms + fenced.lease_left_ms + 1);
                }
                if fenced.position.is_none() {
                    let failure = OrderError::Instance(fenced.note.clone());
                    let count = self.failures_of(kind, replica) + 1;
                    let retry_at_ms = now_ms + retry_ms;
                    self.failures.insert((kind, replica), FailureCount { count, retry_at_ms, last: failure });
                }
                self.fences.insert(replica, fenced);
            }
            (OrderKind::Promote, OrderReply::Promoted(promoted)) => self.promoted = Some(promoted),
            (OrderKind::Attach, _) => {
                self.attached.insert(replica, now_ms);
                self.divergent.remove(&replica);
            }
            (OrderKind::Barrier, OrderReply::Passed { lsn }) => self.barrier = Some((epoch, lsn)),
            (OrderKind::Open, _) => self.opened = true,
            (OrderKind::Retire, OrderReply::Asleep(offer)) => self.slept = Some(offer),
            (OrderKind::Retire, _) => self.retired = true,
            (OrderKind::Checkpoint, _) => self.checkpointed_ms = Some(now_ms),
            (OrderKind::CheckTransactions, _) => self.no_long_transaction_ms = Some(now_ms),
            (OrderKind::PrepareSource, _) => self.source_ready = true,
            _ => {}
        }
    }

    /// A switchover must not go by what an earlier one has found.
    pub fn forget_transaction_checks(&mut self) {
        self.no_long_transaction_ms = None;
        self.failures.retain(|(kind, _), _| *kind != OrderKind::CheckTransactions);
    }

    pub fn is_wake(&self) -> bool {
        self.trigger.as_ref().is_some_and(Trigger::is_wake)
    }

    pub fn passed_barrier_of(&self, epoch: Epoch) -> bool {
        self.barrier.is_some_and(|(e, _)| e == epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_errors_of_an_instance_slow_the_retries_down() {
        let delays = |kind, failure: &OrderError| [1, 3, 100].map(|n| retry_delay_ms(kind, failure, n, 100));
        let error = OrderError::Instance(String::new());
        assert_eq!(delays(OrderKind::PrepareSource, &error), [100, 400, 3_200]);
        assert_eq!(delays(OrderKind::Attach, &error), [100, 100, 800]);
        assert_eq!(delays(OrderKind::Attach, &OrderError::Unreachable(String::new())), [100; 3]);
    }

    #[test]
    fn the_texts_of_causes_are_frozen() {
        assert_eq!(ElectionCause::decode("it was asleep"), Some(ElectionCause::Wake));
        assert_eq!(ElectionCause::decode("switchover"), Some(ElectionCause::Retired));
        let refused = "switchover; a transaction was still open";
        assert_eq!(ElectionCause::decode(refused), Some(ElectionCause::RetireRefused));
        assert_eq!(ElectionCause::decode("switchover, and n1 is down"), None);
    }
}
