//! Counts the WAL that local primaries write, for billing. A term counts from its first barrier, before which no client
//! writes, to its last acknowledgement, which the tunnels remember until they admit another term.

use super::Agent;
use super::replica::LocalReplica;
use quorate_model::{DatabaseId, Epoch, Lsn, ReplicaId};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct WrittenWal {
    terms: BTreeMap<DatabaseId, CountedTerm>,
    bytes: BTreeMap<DatabaseId, u64>,
}

struct CountedTerm {
    primary: ReplicaId,
    term: Epoch,
    until: Lsn,
}

impl Agent {
    /// The bytes since the last call, also of databases that have left this node or were dropped meanwhile.
    pub fn take_written_wal(&self) -> BTreeMap<DatabaseId, u64> {
        let databases = Vec::from_iter(self.0.written_wal.lock().terms.keys().copied());
        databases.into_iter().for_each(|database| self.count_wal(database));
        std::mem::take(&mut self.0.written_wal.lock().bytes)
    }

    pub(super) fn count_wal_from(&self, primary: &LocalReplica, term: Epoch, barrier: Lsn) {
        let terms = &mut self.0.written_wal.lock().terms;
        if terms.get(&primary.database).is_none_or(|counted| counted.term != term) {
            terms.insert(primary.database, CountedTerm { primary: primary.id, term, until: barrier });
        }
    }

    /// The caller must not hold a replica's state.
    pub(super) fn count_wal(&self, database: DatabaseId) {
        let WrittenWal { terms, bytes } = &mut *self.0.written_wal.lock();
        let Some(counted) = terms.get_mut(&database) else { return };
        // Read before the term, so that the position of a later term is recognised as such.
        let acknowledged = self.acknowledged(database);
        let (leading, sampled) = self.replica(counted.primary).map_or((None, None), |primary| {
            let state = primary.state();
            (state.leading, state.position())
        });
        if leading.is_none_or(|term| term == counted.term) {
            // A primary without secondaries has only its sampled position.
            let sampled = sampled.filter(|at| leading.is_some() && at.epoch.same_term(counted.term));
            let end = acknowledged.max(sampled.map(|at| at.lsn)).unwrap_or_default().max(counted.until);
            *bytes.entry(database).or_default() += end.since(counted.until);
            counted.until = end;
        }
        if leading != Some(counted.term) {
            terms.remove(&database);
        }
    }
}
