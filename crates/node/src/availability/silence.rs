//! Finds the wait before an election, on behalf of a former primary whose node is too faulty to report it.
//!
//! Such a node may go on asking for leases. But no commit is later than the last WAL that its successor flushed.
//! Silence counts only if the node fails its verdict, which may happen before, during or after the election.

use super::meter::InterruptionReport;
use quorate_model::availability::{Interruption, InterruptionCause};
use quorate_model::{Database, DatabaseId, Lsn, NodeFault, NodeId, NodeVerdicts};
use std::collections::BTreeMap;

/// A database was busy if its last two flushes were at most this far apart.
const BUSY_GAP_MS: u64 = 2_000;
/// With default timers, a fault leads to a verdict or an election within this time. Longer silence was idleness.
const DETECTION_MS: u64 = 6_000;
/// A verdict that comes later than this after the election is about another fault.
const LATE_VERDICT_MS: u64 = 10_000;
/// A primary that has stayed on a faulty node for longer may have been idle there.
const MAX_SILENCE_MS: u64 = 30_000;

/// What a voter on this node has seen of its primary.
struct FollowedPrimary {
    node: NodeId,
    flushed: Lsn,
    flushed_at_ms: u64,
    was_busy: bool,
    verdict_at_ms: Option<u64>,
    election_at_ms: Option<u64>,
}

impl FollowedPrimary {
    fn awaits_verdict(&self, patience_ms: u64, now_ms: u64) -> bool {
        self.election_at_ms.is_none_or(|at_ms| now_ms <= at_ms + LATE_VERDICT_MS + patience_ms)
    }

    fn wait_before_election(&self, patience_ms: u64) -> Option<Interruption> {
        let verdict_at_ms = self.verdict_at_ms?;
        let election_at_ms = self.election_at_ms?;
        let detected_at_ms = verdict_at_ms.min(election_at_ms);
        let was_cut_short =
            self.was_busy && detected_at_ms <= self.flushed_at_ms + DETECTION_MS + patience_ms;
        let began_ms =
            if was_cut_short { self.flushed_at_ms } else { self.flushed_at_ms.max(detected_at_ms) };
        let from_ms = began_ms.max(election_at_ms.saturating_sub(MAX_SILENCE_MS));
        let wait =
            Interruption { from_ms, until_ms: Some(election_at_ms), cause: InterruptionCause::Failover };
        (from_ms < election_at_ms).then_some(wait)
    }
}

#[derive(Default)]
pub struct WalSilence {
    followed: BTreeMap<DatabaseId, FollowedPrimary>,
    /// The primaries that this node has replaced, for as long as their verdict may still come.
    replaced: BTreeMap<DatabaseId, FollowedPrimary>,
}

impl WalSilence {
    pub fn note_flush(&mut self, me: NodeId, database: &Database, flushed: Lsn, now_ms: u64) {
        if !database.has_confirmed_primary() && !database.is_asleep() {
            if let Some(former) = self.followed.get_mut(&database.id) {
                former.election_at_ms.get_or_insert(now_ms);
            }
            return;
        }
        let primary = database.node_of(database.current.primary).filter(|_| !database.is_asleep());
        let votes = database.replicas_on(me).any(|replica| database.current.voters.contains(&replica));
        let Some(node) = primary.filter(|node| votes && *node != me) else {
            if let Some(mut former) = self.followed.remove(&database.id).filter(|_| primary == Some(me)) {
                // The whole election may have passed between two samples.
                former.election_at_ms.get_or_insert(now_ms);
                self.replaced.insert(database.id, former);
            }
            return;
        };
        let Some(followed) = self.followed.get_mut(&database.id).filter(|known| known.node == node) else {
            let followed = FollowedPrimary {
                node,
                flushed,
                flushed_at_ms: now_ms,
                was_busy: false,
                verdict_at_ms: None,
                election_at_ms: None,
            };
            self.followed.insert(database.id, followed);
            return;
        };
        followed.election_at_ms = None;
        if followed.flushed != flushed {
            followed.was_busy = now_ms <= followed.flushed_at_ms + BUSY_GAP_MS;
            followed.flushed = flushed;
            followed.flushed_at_ms = now_ms;
        }
    }

    pub fn retain(&mut self, is_local: impl Fn(&DatabaseId) -> bool) {
        self.followed.retain(|id, _| is_local(id));
    }

    /// Returns each wait once, when both the election and the verdict are there. The map unites it with the election.
    pub fn take_waits(
        &mut self,
        verdicts: &NodeVerdicts,
        patience_ms: u64,
        now_ms: u64,
    ) -> Vec<InterruptionReport> {
        // Overload delays both verdicts and elections.
        let patience_ms = if verdicts.is_overloaded { patience_ms + DETECTION_MS } else { patience_ms };
        for primary in self.followed.values_mut().chain(self.replaced.values_mut()) {
            let fault = verdicts.fault(primary.node);
            let is_in_time = primary.awaits_verdict(patience_ms, now_ms);
            if is_in_time
                && matches!(fault, Some(NodeFault::Inbound(_) | NodeFault::Outbound(_) | NodeFault::Disk))
            {
                primary.verdict_at_ms.get_or_insert(now_ms);
            } else if primary.election_at_ms.is_none() {
                primary.verdict_at_ms = None;
            }
        }
        let mut waits = Vec::new();
        self.replaced.retain(|id, former| {
            waits.extend(former.wait_before_election(patience_ms).map(|wait| (*id, wait)));
            former.verdict_at_ms.is_none() && former.awaits_verdict(patience_ms, now_ms)
        });
        waits
    }
}
