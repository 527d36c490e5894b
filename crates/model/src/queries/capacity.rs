//! The five PostgreSQL settings that a hot standby needs at least as high as its primary.
//!
//! In `cluster_settings`, `NAME` is what `ALTER CLUSTER` set and `initial.NAME` is the largest value that a node's
//! configuration file has had. A node records its file's value as the fact `file.NAME`.

use crate::settings::Setting;
use crate::{Command, Facts, NodeId, PartitionMap};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::{Index, IndexMut, RangeInclusive};

/// Connections of an instance that only the daemon may use.
pub const RESERVED_CONNECTIONS: u32 = 12;
const REVISION: &str = "capacity_revision";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterSetting {
    Connections,
    PreparedTransactions,
    WalSenders,
    WorkerProcesses,
    LocksPerTransaction,
}

impl ClusterSetting {
    pub const ALL: [Self; 5] = [
        Self::Connections,
        Self::PreparedTransactions,
        Self::WalSenders,
        Self::WorkerProcesses,
        Self::LocksPerTransaction,
    ];

    pub fn setting(self) -> &'static Setting {
        use crate::settings::*;
        &[
            MAX_CONNECTIONS,
            MAX_PREPARED_TRANSACTIONS,
            MAX_WAL_SENDERS,
            MAX_WORKER_PROCESSES,
            MAX_LOCKS_PER_TRANSACTION,
        ][self as usize]
    }

    pub fn name(self) -> &'static str {
        self.setting().name
    }

    pub fn range(self) -> RangeInclusive<u32> {
        self.setting().range()
    }

    pub fn file_fact(self) -> String {
        format!("file.{}", self.name())
    }

    fn initial_key(self) -> String {
        format!("initial.{}", self.name())
    }

    /// Sets the cluster's value, or with `None` returns to that of the files.
    pub fn alter(self, value: Option<u32>, now_ms: u64) -> Command {
        let value = value.map(|value| value.to_string()).unwrap_or_default();
        Command::SetClusterSettings([(self.name().to_owned(), value), new_revision(now_ms)].into())
    }
}

/// The cluster's fact by which values that failed are tried again.
pub fn new_revision(now_ms: u64) -> (String, String) {
    (REVISION.to_owned(), now_ms.to_string())
}

/// A value for each [`ClusterSetting`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity([u32; 5]);

impl Default for Capacity {
    fn default() -> Self {
        Capacity(ClusterSetting::ALL.map(|setting| setting.setting().default.parse().unwrap_or(0)))
    }
}

impl Capacity {
    /// The larger value of each setting.
    pub fn at_least(self, other: Capacity) -> Capacity {
        Capacity(ClusterSetting::ALL.map(|setting| self[setting].max(other[setting])))
    }

    pub fn covers(self, other: Capacity) -> bool {
        self.at_least(other) == self
    }

    pub fn with(mut self, setting: ClusterSetting, value: u32) -> Capacity {
        self[setting] = value;
        self
    }
}

impl Index<ClusterSetting> for Capacity {
    type Output = u32;

    fn index(&self, setting: ClusterSetting) -> &u32 {
        &self.0[setting as usize]
    }
}

impl IndexMut<ClusterSetting> for Capacity {
    fn index_mut(&mut self, setting: ClusterSetting) -> &mut u32 {
        &mut self.0[setting as usize]
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            &ClusterSetting::ALL.map(|setting| format!("{} = {}", setting.name(), self[setting])).join(", "),
        )
    }
}

/// What the instances of a database are to run with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapacityGoal {
    pub values: Capacity,
    /// Changes with every `ALTER` of these settings, so that repeating the statement retries values that failed.
    pub revision: u64,
}

impl PartitionMap {
    fn cluster_number<T: std::str::FromStr>(&self, key: &str) -> Option<T> {
        self.cluster_settings.get(key)?.parse().ok()
    }

    fn file_value(&self, node: NodeId, setting: ClusterSetting) -> Option<u32> {
        self.node_fact(node, &setting.file_fact())?.parse().ok()
    }

    /// What `ALTER CLUSTER` set.
    pub fn altered_value(&self, setting: ClusterSetting) -> Option<u32> {
        self.cluster_number(setting.name())
    }

    /// `None` until every node has recorded what its file says.
    pub fn capacity_goal(&self) -> Option<CapacityGoal> {
        let mut values = Capacity::default();
        for setting in ClusterSetting::ALL {
            values[setting] =
                self.altered_value(setting).or_else(|| self.cluster_number(&setting.initial_key()))?;
        }
        Some(CapacityGoal { values, revision: self.cluster_number(REVISION).unwrap_or(0) })
    }

    /// The command that records the files' largest values, if one is due. A file never lowers a recorded value.
    pub fn adopt_file_values(&self) -> Option<Command> {
        let all_known = self.nodes.keys().all(|node| self.node_facts.contains_key(node));
        if self.nodes.is_empty() || !all_known {
            return None;
        }
        let change = |setting: ClusterSetting| {
            let known: Option<u32> = self.cluster_number(&setting.initial_key());
            let largest = self.nodes.keys().filter_map(|node| self.file_value(*node, setting)).max();
            let value = largest.max(known).unwrap_or(Capacity::default()[setting]);
            (known != Some(value)).then(|| (setting.initial_key(), value.to_string()))
        };
        let changes: Facts = ClusterSetting::ALL.into_iter().filter_map(change).collect();
        (!changes.is_empty()).then_some(Command::SetClusterSettings(changes))
    }

    /// Describes the values in a node's file that are not applied, if there are any.
    pub fn ignored_file_values(&self, node: NodeId) -> Option<String> {
        let goal = self.capacity_goal()?.values;
        let describe = |setting: ClusterSetting| {
            let (name, own, used) = (setting.name(), self.file_value(node, setting)?, goal[setting]);
            let ignored = own < used || own > used && self.altered_value(setting).is_some();
            ignored.then(|| format!("{name} = {own} in its file is not applied: the cluster has {used}"))
        };
        let ignored: Vec<String> = ClusterSetting::ALL.into_iter().filter_map(describe).collect();
        (!ignored.is_empty()).then(|| ignored.join("; "))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::ClusterSetting::Connections;
    use super::*;
    use crate::NodeRecord;

    fn register(map: &mut PartitionMap, id: u64, version: &str) {
        let record = NodeRecord { version: version.to_owned(), ..NodeRecord::sample(NodeId(id)) };
        map.apply(Command::RegisterNode(record)).unwrap();
    }

    /// Starts a node with this value in its file and returns the cluster's value.
    fn start(map: &mut PartitionMap, id: u64, file: Option<u32>) -> Option<u32> {
        register(map, id, "0.3.0");
        let facts = file.map(|value| (Connections.file_fact(), value.to_string())).into_iter().collect();
        map.apply(Command::SetNodeFacts { node: NodeId(id), facts }).unwrap();
        if let Some(command) = map.adopt_file_values() {
            map.apply(command).unwrap();
        }
        assert_eq!(map.adopt_file_values(), None);
        map.capacity_goal().map(|goal| goal.values[Connections])
    }

    #[test]
    fn the_largest_file_counts_until_the_cluster_is_altered() {
        let map = &mut PartitionMap::default();
        register(map, 3, "0.2.0");
        assert_eq!([start(map, 1, Some(60)), start(map, 2, Some(90))], [None, None]);
        assert_eq!(start(map, 3, None), Some(90));
        assert_eq!([1, 2, 3].map(|id| map.ignored_file_values(NodeId(id)).is_some()), [true, false, false]);
        assert_eq!(start(map, 2, Some(70)), Some(90));
        assert_eq!(start(map, 2, Some(300)), Some(300));
        map.apply(Connections.alter(Some(200), 1)).unwrap();
        assert_eq!(start(map, 2, Some(400)), Some(200));
        assert!(map.ignored_file_values(NodeId(2)).is_some());
        map.apply(Connections.alter(None, 2)).unwrap();
        assert_eq!(start(map, 3, None), Some(400));
    }
}
