//! Slows a database's writers for a replica here that cannot keep up. Pure.

use super::records::Judged;
use quorate_model::settings::RECOVERY_TIME;
use quorate_model::{Database, DatabaseId, OperationKind, PartitionMap, ReplicaId};
use quorate_throttle::{Level, Mode, Resource, Verdict};
use std::collections::BTreeMap;

/// A switchover waits until the lag is about this short.
const SWITCHOVER_LIMIT_MS: u64 = 400;

/// See [`crate::records::Tenant::replay_limit`]. A new copy counts if one is missing, or if a move waits for it.
pub fn limit(map: &PartitionMap, database: &Database, replica: ReplicaId) -> Option<(u64, bool)> {
    let operation =
        database.operation.and_then(|id| map.operations.get(&id)).map(|operation| &operation.kind);
    let is_voter = database.current.voters.contains(&replica);
    let is_needed = database.current.voters.len() < database.wanted_voters()
        || matches!(operation, Some(OperationKind::MoveReplica { built, .. }) if *built == replica);
    if database.current.primary == replica || !(is_voter || is_needed) {
        return None;
    }
    let recovery_ms = map.limit_setting(database, &RECOVERY_TIME)? * 1_000;
    let switches = is_voter && matches!(operation, Some(OperationKind::Switchover { .. }));
    Some((if switches { SWITCHOVER_LIMIT_MS } else { recovery_ms }, !is_voter))
}

#[derive(Default)]
pub struct ReplayVerdicts {
    /// When each database's slowing began, by the wall clock.
    since_ms: BTreeMap<DatabaseId, u64>,
}

impl ReplayVerdicts {
    pub fn step(&mut self, date_ms: u64, all: &[Judged]) -> Vec<(DatabaseId, Verdict)> {
        let before = std::mem::take(&mut self.since_ms);
        let verdict = |judged: &Judged| {
            let (id, load) = (judged.tenant.database, judged.replay?);
            let share = load.allowed_rate(before.contains_key(&id))?;
            let since_ms = before.get(&id).copied().unwrap_or(date_ms);
            self.since_ms.insert(id, since_ms);
            let (database, node, resource) = (judged.tenant.name.clone(), String::new(), Resource::ReplayLag);
            let (level, mode, used) = (Level::Soft, Mode::None, load.rate);
            Some((id, Verdict { database, node, resource, level, mode, used, share, since_ms, retry_s: 1 }))
        };
        all.iter().filter_map(verdict).collect()
    }
}
