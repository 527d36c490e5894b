//! Backs off from refused changes, which would otherwise be proposed and refused on every tick.

use quorate_model::{Database, DatabaseChange, DatabaseId};
use std::collections::BTreeMap;

/// The pause is limited because some refusals depend on more than the database's record.
const PAUSE_MS: u64 = 2_000;

#[derive(Default)]
pub struct Refusals(BTreeMap<DatabaseId, Refused>);

struct Refused {
    version: u64,
    change: DatabaseChange,
    until_ms: u64,
}

impl Refusals {
    pub fn add(&mut self, database: DatabaseId, version: u64, change: DatabaseChange, now_ms: u64) {
        self.0.insert(database, Refused { version, change, until_ms: now_ms + PAUSE_MS });
    }

    /// Whether this change was refused recently, at the same version.
    pub fn is_paused(&self, database: &Database, change: &DatabaseChange, now_ms: u64) -> bool {
        self.0.get(&database.id).is_some_and(|refused| {
            refused.version == database.version && refused.change == *change && now_ms < refused.until_ms
        })
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use quorate_model::{Command, NodeId, NodeRecord, PartitionMap, ReplicaId};

    fn database() -> Database {
        let mut map = PartitionMap::default();
        for id in 1..=3 {
            map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(id)))).unwrap();
        }
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "x".into() })
            .unwrap();
        let placement = (1..=3).map(NodeId).collect();
        map.apply(Command::CreateDatabase { server: "s".into(), name: "d".into(), placement, now_ms: 0 })
            .unwrap();
        map.databases.values().next().unwrap().clone()
    }

    #[test]
    fn a_refused_change_waits_for_a_new_version_or_the_pause() {
        let mut database = database();
        let change = |replica| DatabaseChange::DropReplica { replica: ReplicaId(replica) };
        let mut refusals = Refusals::default();
        assert!(!refusals.is_paused(&database, &change(1), 0));
        refusals.add(database.id, database.version, change(1), 0);
        assert!(refusals.is_paused(&database, &change(1), PAUSE_MS - 1));
        assert!(!refusals.is_paused(&database, &change(2), 0), "another change may be right");
        assert!(!refusals.is_paused(&database, &change(1), PAUSE_MS));
        database.version += 1;
        assert!(!refusals.is_paused(&database, &change(1), 0));
    }
}
