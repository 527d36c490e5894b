//! The commands that set facts and cluster settings.

use crate::facts::{MAX_FACTS_BYTES, WANTED_COPIES};
use crate::map::MAX_REPLICAS;
use crate::{CommandError, CommandResult, DatabaseId, Facts, NodeId, PartitionMap};

impl PartitionMap {
    pub(super) fn set_node_facts(
        &mut self,
        node: NodeId,
        facts: Facts,
    ) -> Result<CommandResult, CommandError> {
        if !self.nodes.contains_key(&node) {
            return Err(CommandError::NoSuchNode(node.to_string()));
        }
        self.node_facts.insert(node, merged(None, facts)?);
        Ok(CommandResult::Done)
    }

    pub(super) fn set_database_facts(
        &mut self,
        id: DatabaseId,
        facts: Facts,
    ) -> Result<CommandResult, CommandError> {
        self.database(id)?;
        self.database_facts.insert(id, merged(self.database_facts.get(&id), facts)?);
        Ok(CommandResult::Done)
    }

    pub(super) fn set_cluster_settings(&mut self, settings: Facts) -> Result<CommandResult, CommandError> {
        self.cluster_settings = merged(Some(&self.cluster_settings), settings)?;
        Ok(CommandResult::Done)
    }

    pub(super) fn create_with_facts(
        &mut self,
        create: impl FnOnce(&mut PartitionMap) -> Result<CommandResult, CommandError>,
        facts: Facts,
    ) -> Result<CommandResult, CommandError> {
        let facts = merged(None, facts)?;
        let applied = create(self)?;
        if let CommandResult::Operation { database, .. } = applied {
            if let Some((record, copies)) =
                self.databases.get_mut(&database).zip(WANTED_COPIES.of(Some(&facts)))
            {
                record.copies = record.copies.max(copies.min(MAX_REPLICAS as u64) as u32);
            }
            self.database_facts.insert(database, facts);
        }
        Ok(applied)
    }
}

/// `changes` on top of `known`. An empty value removes its name.
pub(super) fn merged(known: Option<&Facts>, changes: Facts) -> Result<Facts, CommandError> {
    let mut facts = known.cloned().unwrap_or_default();
    facts.extend(changes);
    facts.retain(|_, value| !value.is_empty());
    if facts.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > MAX_FACTS_BYTES {
        return Err(CommandError::LimitReached(format!("facts may take at most {MAX_FACTS_BYTES} bytes")));
    }
    Ok(facts)
}
