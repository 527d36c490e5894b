//! Metrics of operations. Only the node that ended one counts it, so a sum over nodes counts it once.

use metrics::{counter, gauge};
use quorate_model::{NodeId, OperationId, PartitionMap};
use std::collections::BTreeSet;

/// Operations that this node ended, by `kind` and `result` as in `SHOW OPERATIONS`.
const OPERATIONS: &str = "quorate_operations_total";
/// The age of the cluster's oldest running operation of each `kind`, or 0.
const OPERATION_AGE: &str = "quorate_operation_age_seconds";

const KINDS: [&str; 6] =
    ["create database", "restore database", "drop database", "switchover", "move replica", "force recover"];

pub struct OperationMetrics {
    ended: BTreeSet<OperationId>,
}

impl OperationMetrics {
    pub fn after(map: &PartitionMap) -> OperationMetrics {
        OperationMetrics {
            ended: map.operations.values().filter(|o| o.state.is_over()).map(|o| o.id).collect(),
        }
    }

    pub fn count(&mut self, map: &PartitionMap, me: NodeId) {
        let before = std::mem::replace(self, OperationMetrics::after(map));
        let new = self.ended.difference(&before.ended).filter_map(|id| map.operations.get(id));
        for operation in new.filter(|operation| operation.owner == Some(me)) {
            counter!(OPERATIONS, "kind" => operation.kind.name(), "result" => operation.state.name())
                .increment(1);
        }
    }
}

pub fn observe(map: &PartitionMap, now_ms: u64) {
    for kind in KINDS {
        let running = map.operations.values().filter(|o| !o.state.is_over() && o.kind.name() == kind);
        let oldest_ms = running.map(|operation| now_ms.saturating_sub(operation.started_ms)).max();
        gauge!(OPERATION_AGE, "kind" => kind).set(oldest_ms.unwrap_or(0) as f64 / 1e3);
    }
}
