//! Dates an interruption at the secondaries, for a primary whose node is too faulty to report it.
//!
//! Such a node may go on asking for leases. But no commit is later than the last WAL that a voter has flushed.

use quorate_model::{Database, DatabaseId, Lsn, NodeFault, NodeId, NodeVerdicts};
use std::collections::BTreeMap;

/// With default timers, a fault begins at most this long before its verdict. Earlier silence was only idleness.
const VERDICT_DELAY_MS: u64 = 4_000;
/// A primary that has stayed on a faulty node for longer may have been idle there.
const MAX_SILENCE_MS: u64 = 30_000;

struct LastFlush {
    primary: NodeId,
    lsn: Lsn,
    at_ms: u64,
}

#[derive(Default)]
pub struct WalSilence {
    flushes: BTreeMap<DatabaseId, LastFlush>,
    failed_since_ms: BTreeMap<NodeId, u64>,
}

impl WalSilence {
    pub fn note_verdicts(&mut self, verdicts: &NodeVerdicts, patience_ms: u64, now_ms: u64) {
        let stops_wal = |node: &NodeId| {
            matches!(
                verdicts.fault(*node),
                Some(NodeFault::Inbound(_) | NodeFault::Outbound(_) | NodeFault::Disk)
            )
        };
        self.failed_since_ms.retain(|node, _| stops_wal(node));
        for node in verdicts.faults.keys().copied().filter(stops_wal) {
            self.failed_since_ms.entry(node).or_insert(now_ms.saturating_sub(VERDICT_DELAY_MS + patience_ms));
        }
    }

    /// During an election, the record of the former primary stays.
    pub fn note_flush(&mut self, me: NodeId, database: &Database, lsn: Lsn, now_ms: u64) {
        if !database.has_confirmed_primary() {
            return;
        }
        let votes = database.replicas_on(me).any(|replica| database.current.voters.contains(&replica));
        let Some(primary) = database.node_of(database.current.primary).filter(|_| votes) else {
            self.flushes.remove(&database.id);
            return;
        };
        if self.flushes.get(&database.id).is_none_or(|last| last.primary != primary || last.lsn != lsn) {
            self.flushes.insert(database.id, LastFlush { primary, lsn, at_ms: now_ms });
        }
    }

    pub fn retain(&mut self, is_local: impl Fn(&DatabaseId) -> bool) {
        self.flushes.retain(|id, _| is_local(id));
    }

    /// For how long no WAL has come from the primary. `None` unless its node is faulty.
    pub fn duration_ms(&self, database: DatabaseId, now_ms: u64) -> Option<u64> {
        let last = self.flushes.get(&database)?;
        let earliest_ms = *self.failed_since_ms.get(&last.primary)?;
        Some(now_ms.saturating_sub(last.at_ms.max(earliest_ms)).min(MAX_SILENCE_MS))
    }
}
