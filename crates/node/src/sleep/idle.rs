//! How long each primary of this node has been idle, and which are due to sleep. Pure.

use quorate_model::settings::SLEEP_AFTER;
use quorate_model::sleep::{SLEEP_DUE, excess_bytes};
use quorate_model::{Database, DatabaseId, Epoch, NodeId, PartitionMap};
use std::collections::BTreeMap;

/// A database that is used more often is not idle, whatever needs its memory.
const LEAST_IDLE_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdleSpell {
    pub term: Epoch,
    /// Of its gate.
    pub uses: u64,
    since_ms: u64,
}

#[derive(Default)]
pub struct IdleBook(pub BTreeMap<DatabaseId, IdleSpell>);

impl IdleBook {
    /// `idle` has the primaries without a request in flight, each with its term and its gate's uses.
    pub fn observe(&mut self, idle: impl Iterator<Item = (DatabaseId, Epoch, u64)>, now_ms: u64) {
        let spell = |(id, term, uses)| {
            let known = self.0.get(&id).filter(|known| (known.term, known.uses) == (term, uses));
            (id, IdleSpell { term, uses, since_ms: known.map_or(now_ms, |known| known.since_ms) })
        };
        self.0 = idle.map(spell).collect();
    }

    /// Those whose time has come, and the longest idle of the nodes that are short of memory.
    pub fn due(&self, map: &PartitionMap, now_ms: u64, unix_ms: u64) -> Vec<DatabaseId> {
        let with_record =
            |(id, spell): (&DatabaseId, &IdleSpell)| Some((map.databases.get(id)?, now_ms - spell.since_ms));
        let mut all = Vec::from_iter(self.0.iter().filter_map(with_record));
        all.sort_by_key(|(_, idle_ms)| std::cmp::Reverse(*idle_ms));
        let largest = all.iter().map(|(database, _)| map.awake_bytes(database)).max().unwrap_or(0);
        let mut excess = BTreeMap::<NodeId, u64>::new();
        let mut is_due = |database: &Database, idle_ms: u64| {
            let by_time = match map.database_value(database.id, &SLEEP_DUE) {
                Some(due_ms) if due_ms > unix_ms => return false,
                Some(_) => idle_ms > 0,
                None => map
                    .limit_setting(database, &SLEEP_AFTER)
                    .is_some_and(|seconds| idle_ms >= seconds * 1_000),
            };
            let (bytes, nodes) =
                (map.awake_bytes(database), || database.replicas.values().map(|replica| replica.node));
            let mut excess_of =
                |node| *excess.entry(node).or_insert_with(|| excess_bytes(map.awake_memory(node), largest));
            let is_due =
                by_time || bytes > 0 && idle_ms >= LEAST_IDLE_MS && nodes().any(|node| excess_of(node) > 0);
            for node in nodes().filter(|_| is_due && bytes > 0) {
                let left =
                    excess.entry(node).or_insert_with(|| excess_bytes(map.awake_memory(node), largest));
                *left = left.saturating_sub(bytes);
            }
            is_due
        };
        all.into_iter()
            .filter(|(database, idle_ms)| is_due(database, *idle_ms))
            .map(|(database, _)| database.id)
            .collect()
    }
}
