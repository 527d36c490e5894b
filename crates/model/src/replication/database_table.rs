//! The records of all databases: an ordered map by id, with indexes by name and by node. Only the records are stored.

use crate::shared::ChunkedMap;
use crate::{Database, DatabaseId, NodeId, ServerId};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

#[derive(Clone, Default)]
pub struct DatabaseTable {
    records: ChunkedMap<DatabaseId, Arc<Database>>,
    by_name: ChunkedMap<(Arc<str>, ServerId, DatabaseId), ()>,
    by_node: ChunkedMap<(NodeId, DatabaseId), ()>,
    /// The record that [`DatabaseTable::get_mut`] gave out, as the indexes know it. The next change corrects them.
    lent: Option<(DatabaseId, Arc<Database>)>,
}

impl DatabaseTable {
    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub fn get(&self, id: &DatabaseId) -> Option<&Database> {
        self.records.get(id).map(Arc::as_ref)
    }

    pub fn contains_key(&self, id: &DatabaseId) -> bool {
        self.records.get(id).is_some()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&DatabaseId, &Database)> + Clone {
        self.records.iter().map(|(id, record)| (id, record.as_ref()))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &DatabaseId> + Clone {
        self.iter().map(|(id, _)| id)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Database> + Clone {
        self.iter().map(|(_, record)| record)
    }

    /// The ids from `first` on.
    pub fn keys_from(&self, first: DatabaseId) -> impl Iterator<Item = DatabaseId> {
        self.records.keys_from(&first).copied()
    }

    /// The databases with a replica on a node, be it quarantined, by id.
    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = &Database> + Clone {
        let indexed = self.by_node.keys_from(&(node, DatabaseId(0))).take_while(|key| key.0 == node);
        self.found(indexed.map(|key| key.1)).filter(move |d| d.replicas.values().any(|r| r.node == node))
    }

    /// The databases of that name, on one server or on any, by id.
    pub fn called(&self, name: &str, server: Option<ServerId>) -> Vec<&Database> {
        let is_meant = |n: &str, s: ServerId| n == name && server.is_none_or(|server| server == s);
        let first = (name.into(), server.unwrap_or_default(), DatabaseId(0));
        let indexed = self.by_name.keys_from(&first).take_while(|key| is_meant(&key.0, key.1));
        self.found(indexed.map(|key| key.2)).filter(|d| is_meant(&d.name, d.server)).collect()
    }

    /// The records that an index names, and the one about which it may be wrong.
    fn found(&self, indexed: impl Iterator<Item = DatabaseId>) -> std::vec::IntoIter<&Database> {
        let mut ids: Vec<DatabaseId> = indexed.chain(self.lent.as_ref().map(|(id, _)| *id)).collect();
        ids.sort();
        ids.dedup();
        Vec::from_iter(ids.iter().filter_map(|id| self.get(id))).into_iter()
    }

    /// Every database that was added, changed or removed since `earlier` was copied, by id. It may name more, such as
    /// all of them after a snapshot was installed.
    pub fn changed_since(&self, earlier: &DatabaseTable) -> Vec<DatabaseId> {
        self.records.differences(&earlier.records, Arc::ptr_eq)
    }

    pub fn get_mut(&mut self, id: &DatabaseId) -> Option<&mut Database> {
        self.take_back();
        let record = self.records.get_mut(id)?;
        self.lent = Some((*id, record.clone()));
        Some(Arc::make_mut(record))
    }

    pub fn insert(&mut self, id: DatabaseId, record: Database) {
        self.take_back();
        let before = self.records.insert(id, Arc::new(record));
        self.reindex(id, before.as_deref());
    }

    pub fn remove(&mut self, id: &DatabaseId) {
        self.take_back();
        let before = self.records.remove(id);
        self.reindex(*id, before.as_deref());
    }

    fn take_back(&mut self) {
        if let Some((id, before)) = self.lent.take() {
            self.reindex(id, Some(&before));
        }
    }

    fn reindex(&mut self, id: DatabaseId, before: Option<&Database>) {
        let after = self.records.get(&id).map(Arc::as_ref);
        if before.map(|d| (&d.name, d.server)) != after.map(|d| (&d.name, d.server)) {
            let key = |d: &Database| (d.name.as_str().into(), d.server, id);
            if let Some(before) = before {
                self.by_name.remove(&key(before));
            }
            if let Some(after) = after {
                self.by_name.insert(key(after), ());
            }
        }
        if !nodes_of(before).eq(nodes_of(after)) {
            for node in nodes_of(before) {
                self.by_node.remove(&(node, id));
            }
            for node in nodes_of(after) {
                self.by_node.insert((node, id), ());
            }
        }
    }
}

fn nodes_of(record: Option<&Database>) -> impl Iterator<Item = NodeId> {
    record.into_iter().flat_map(|record| record.replicas.values()).map(|replica| replica.node)
}

impl std::ops::Index<&DatabaseId> for DatabaseTable {
    type Output = Database;

    fn index(&self, id: &DatabaseId) -> &Database {
        self.get(id).unwrap_or_else(|| panic!("the map has no database {id}"))
    }
}

impl FromIterator<(DatabaseId, Database)> for DatabaseTable {
    fn from_iter<I: IntoIterator<Item = (DatabaseId, Database)>>(records: I) -> Self {
        let mut table = DatabaseTable::default();
        for (id, record) in records {
            table.insert(id, record);
        }
        table
    }
}

impl<const N: usize> From<[(DatabaseId, Database); N]> for DatabaseTable {
    fn from(records: [(DatabaseId, Database); N]) -> Self {
        records.into_iter().collect()
    }
}

impl PartialEq for DatabaseTable {
    fn eq(&self, other: &Self) -> bool {
        self.records == other.records
    }
}

impl Eq for DatabaseTable {}

impl Hash for DatabaseTable {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|entry| entry.hash(state));
    }
}

impl std::fmt::Debug for DatabaseTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.records.fmt(f)
    }
}

impl Serialize for DatabaseTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.records.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DatabaseTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(BTreeMap::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Command, NodeRecord, PartitionMap};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_indexes_find_what_a_scan_finds(changes in prop::collection::vec((0..4u8, 0..20usize, 1..5u64), 0..60)) {
            let mut map = PartitionMap::default();
            for id in 1..=5 {
                map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(id)))).unwrap();
                let (name, admin, verifier) = (format!("s{id}"), "a".into(), "x".into());
                map.apply(Command::CreateServer { name, admin, verifier }).unwrap();
            }
            for (kind, which, n) in changes {
                let earlier = map.databases.clone();
                let name = format!("d{}", which % 3);
                match (kind, earlier.keys().nth(which % 7)) {
                    (0, Some(id)) => map.databases.remove(id),
                    (1, Some(id)) => {
                        let record = map.databases.get_mut(id).unwrap();
                        record.replicas.values_mut().next().unwrap().node = NodeId(n);
                        (record.name, record.version) = (name.clone(), record.version + 1);
                    }
                    _ => {
                        let (server, placement) = (format!("s{n}"), vec![NodeId(n), NodeId(n + 1)]);
                        let _ = map.apply(Command::CreateDatabase { server, name: name.clone(), placement, now_ms: 0 });
                    }
                }
                let table = &map.databases;
                for node in (1..=5).map(NodeId) {
                    prop_assert!(table.on_node(node).eq(table.values().filter(|d| d.replicas_on(node).count() > 0)));
                }
                for server in [None, Some(ServerId(n))] {
                    let scanned = table.values().filter(|d| d.name == name && server.is_none_or(|s| s == d.server));
                    prop_assert_eq!(table.called(&name, server), Vec::from_iter(scanned));
                }
                let changed = (0..=map.last_id).map(DatabaseId).filter(|id| table.get(id) != earlier.get(id));
                prop_assert_eq!(table.changed_since(&earlier), Vec::from_iter(changed));
            }
        }
    }
}
