//! Proposes the new copies that [`rebuilds::schedule`] admits.
//!
//! Only the leader can choose their nodes, and count what each node sends. The chosen node's work queue runs the copy.

use super::Actor;
use crate::decide::{TroubleCache, rebuilds};
use quorate_model::{DatabaseId, NodeId, PartitionMap};
use std::collections::BTreeMap;

/// Scheduling looks at every database, so it pauses for a millisecond for this many.
const DATABASES_PER_MS: u64 = 30;

#[derive(Default)]
pub(super) struct RebuildQueue {
    /// The databases whose last decision asked for a copy, with the version that it was made from.
    pub wanting: BTreeMap<DatabaseId, u64>,
    proposed: BTreeMap<DatabaseId, NodeId>,
    due_ms: u64,
    troubles: TroubleCache,
}

impl RebuildQueue {
    /// Finding them reads all reports, so they are kept between two schedulings.
    pub fn troubles(&mut self, now_ms: u64) -> TroubleCache {
        if now_ms >= self.due_ms {
            self.troubles = TroubleCache::default();
        }
        self.troubles.clone()
    }
}

impl Actor {
    pub(super) fn rebuild(&mut self, map: &PartitionMap, troubles: TroubleCache) {
        let now_ms = self.now_ms();
        if self.rebuilds.wanting.is_empty() || now_ms < self.rebuilds.due_ms {
            return;
        }
        self.rebuilds.due_ms = now_ms + map.databases.len() as u64 / DATABASES_PER_MS;
        self.rebuilds.proposed.retain(|database, _| self.proposing.contains_key(database));
        self.rebuilds.wanting.retain(|id, version| {
            !self.proposing.contains_key(id) && map.databases.get(id).is_some_and(|d| d.version == *version)
        });
        let wanting = self.rebuilds.wanting.keys().filter_map(|id| map.databases.get(id)).collect();
        let view = self.view(map, now_ms, troubles);
        for (database, node, decision) in rebuilds::schedule(&view, wanting, &self.rebuilds.proposed) {
            self.rebuilds.proposed.insert(database.id, node);
            self.dispatch(map, database, decision);
        }
    }
}
