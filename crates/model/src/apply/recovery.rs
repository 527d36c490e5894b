//! Makes one node's copy of the map the cluster's, after the majority was lost for good.
//!
//! That copy may lack the last changes. So terms, versions and ids jump beyond all that those can have used.

use crate::{NodeId, PartitionMap, Phase};
use std::collections::BTreeSet;

const JUMP: u64 = 100_000;
/// A setting of the cluster: the last id before each jump, separated by commas.
const ID_JUMPS: &str = "id_jumps";

impl PartitionMap {
    /// The `lost` nodes are refused from now on. They stay as leaving nodes until their replicas are replaced.
    pub fn recover(&mut self, survivor: NodeId, lost: &BTreeSet<NodeId>) {
        for &node in lost {
            self.roster.joining.remove(&node);
            self.roster.removed.insert(node);
            self.fleet.drains.remove(&node);
            if let Some(record) = self.nodes.get_mut(&node).filter(|_| self.roster.leaving.insert(node)) {
                record.name = format!("{}-old{}", record.name, node.0);
            }
        }
        for id in Vec::from_iter(self.databases.keys().copied()) {
            let Some(database) = self.databases.get_mut(&id) else { continue };
            database.version += JUMP;
            if !matches!(
                database.phase,
                Phase::Creating | Phase::Dropping | Phase::Following | Phase::HandingOver { .. }
            ) {
                database.epoch = database.epoch.next_primary();
                database.epoch.primary += JUMP;
                if !database.is_asleep() {
                    database.phase = Phase::Electing { coordinator: survivor };
                }
            }
        }
        let jumps = self.cluster_settings.entry(ID_JUMPS.to_owned()).or_default();
        *jumps += &format!("{},", self.last_id);
        self.last_id += JUMP;
    }

    /// Whether the map has handed the id out. Data under another id belongs to something that it does not know of.
    pub fn has_issued(&self, id: u64) -> bool {
        let jumps = self.cluster_settings.get(ID_JUMPS).map_or("", String::as_str).split(',');
        let mut jumps = jumps.filter_map(|from| from.parse::<u64>().ok());
        id <= self.last_id && !jumps.any(|from| from < id && id <= from + JUMP)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Command, NodeRecord};

    #[test]
    fn a_lost_node_is_refused_and_unknown_data_is_kept() {
        let mut map = PartitionMap::default();
        let register = |id| Command::RegisterNode(NodeRecord::sample(NodeId(id)));
        map.apply(Command::Batch(vec![register(1), register(2)])).unwrap();
        let server =
            |name: &str| Command::CreateServer { name: name.into(), admin: "a".into(), verifier: "v".into() };
        map.apply(server("before")).unwrap();
        map.recover(NodeId(1), &[NodeId(2)].into());
        map.apply(server("after")).unwrap();
        assert!(map.apply(register(2)).is_err() && map.node_named("n2").is_none());
        assert_eq!(
            [1, 2, map.last_id, map.last_id + 1].map(|id| map.has_issued(id)),
            [true, false, true, false]
        );
    }
}
