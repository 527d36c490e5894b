//! Named values that the map holds for the cluster, for each node and for each database. Since 0.3.
//!
//! They are text, so a later release adds a name without a new storage format. Readers ignore unknown names.

use crate::{Applied, Command, DatabaseId, NodeId, PartitionMap, Refusal};
use std::collections::BTreeMap;

pub type Facts = BTreeMap<String, String>;

/// The limit for all names and values of one node, of one database or of the cluster.
pub const MAX_FACTS_BYTES: usize = 16 * 1024;

impl PartitionMap {
    pub fn node_fact(&self, node: NodeId, name: &str) -> Option<&str> {
        self.node_facts.get(&node)?.get(name).map(String::as_str)
    }

    pub fn database_fact(&self, database: DatabaseId, name: &str) -> Option<&str> {
        self.database_facts.get(&database)?.get(name).map(String::as_str)
    }

    /// Whether the map holds anything that release 0.2 cannot store.
    pub fn has_facts(&self) -> bool {
        !(self.cluster_settings.is_empty() && self.node_facts.is_empty() && self.database_facts.is_empty())
    }

    pub(crate) fn set_node_facts(&mut self, node: NodeId, facts: Facts) -> Result<Applied, Refusal> {
        if !self.nodes.contains_key(&node) {
            return Err(Refusal::NoSuchNode(node.to_string()));
        }
        self.node_facts.insert(node, merged(None, facts)?);
        Ok(Applied::Done)
    }

    pub(crate) fn set_database_facts(&mut self, id: DatabaseId, facts: Facts) -> Result<Applied, Refusal> {
        self.database(id)?;
        self.database_facts.insert(id, merged(self.database_facts.get(&id), facts)?);
        Ok(Applied::Done)
    }

    pub(crate) fn set_cluster_settings(&mut self, settings: Facts) -> Result<Applied, Refusal> {
        self.cluster_settings = merged(Some(&self.cluster_settings), settings)?;
        Ok(Applied::Done)
    }

    pub(crate) fn create_with_facts(&mut self, create: Command, facts: Facts) -> Result<Applied, Refusal> {
        let facts = merged(None, facts)?;
        let applied = self.apply(create)?;
        if let Applied::Operation { database, .. } = applied {
            self.database_facts.insert(database, facts);
        }
        Ok(applied)
    }

    pub(crate) fn remove_database(&mut self, id: DatabaseId) {
        self.databases.remove(&id);
        self.database_facts.remove(&id);
    }
}

/// `changes` on top of `known`. An empty value removes its name.
fn merged(known: Option<&Facts>, changes: Facts) -> Result<Facts, Refusal> {
    let mut facts = known.cloned().unwrap_or_default();
    facts.extend(changes);
    facts.retain(|_, value| !value.is_empty());
    if facts.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_FACTS_BYTES {
        return Err(Refusal::LimitReached(format!("facts may take at most {MAX_FACTS_BYTES} bytes")));
    }
    Ok(facts)
}
