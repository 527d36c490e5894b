//! The secondaries that may serve this node's reading sessions. Each pooled transaction asks, so the answers are cached.

use crate::route::{Primary, locate_secondaries};
use quorate_model::{DatabaseId, PartitionMap, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

#[derive(Debug, Default)]
pub(super) struct FitSecondaries {
    /// Each has failed a session, and has not passed a check since.
    left_out: BTreeSet<ReplicaId>,
    /// The map that `cached` was computed from. While this is held, no other map gets its address.
    map: Weak<PartitionMap>,
    cached: BTreeMap<DatabaseId, Arc<[Primary]>>,
}

impl FitSecondaries {
    pub(super) fn of(&mut self, map: &Arc<PartitionMap>, database: DatabaseId) -> Arc<[Primary]> {
        if self.map.as_ptr() != Arc::as_ptr(map) {
            self.map = Arc::downgrade(map);
            self.cached.clear();
        }
        let fit = self.cached.entry(database).or_insert_with(|| {
            let all = locate_secondaries(map, database).into_iter();
            all.filter(|secondary| !self.left_out.contains(&secondary.replica)).collect()
        });
        Arc::clone(fit)
    }

    /// Returns false if it was left out already.
    pub(super) fn leave_out(&mut self, secondary: ReplicaId) -> bool {
        self.cached.clear();
        self.left_out.insert(secondary)
    }

    pub(super) fn readmit(&mut self, secondary: ReplicaId) {
        self.cached.clear();
        self.left_out.remove(&secondary);
    }
}
