//! Ends the retries for a replica that an operation is building and that keeps failing, as when the daemon lacks a
//! permission. It is reported as failed, so that the operation ends with the error instead of at its time limit.
//!
//! Such a replica has acknowledged no commit. Replicas of open databases are not judged here.

use parking_lot::Mutex;
use quorate_model::{DatabaseId, OperationKind, OperationStep, PartitionMap, Phase, ReplicaId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Both must be reached. The time is longer than a failover, and than a restart of the primary's daemon.
const PATIENCE: Duration = Duration::from_secs(20);
const ATTEMPTS: u32 = 5;

#[derive(Default)]
pub struct BuildFailures(Mutex<BTreeMap<ReplicaId, Failing>>);

struct Failing {
    database: DatabaseId,
    first: Instant,
    attempts: u32,
    /// The last error, once the replica is given up.
    verdict: Option<String>,
}

impl BuildFailures {
    /// Counts a failed attempt, and returns whether the replica is given up.
    pub fn record(
        &self,
        map: &PartitionMap,
        database: DatabaseId,
        replica: ReplicaId,
        error: &str,
        now: Instant,
    ) -> bool {
        if !is_being_built(map, database, replica) {
            return false;
        }
        let mut all = self.0.lock();
        let failing =
            all.entry(replica).or_insert(Failing { database, first: now, attempts: 0, verdict: None });
        failing.attempts += 1;
        if failing.attempts >= ATTEMPTS && now.duration_since(failing.first) >= PATIENCE {
            failing.verdict = Some(error.to_owned());
        }
        failing.verdict.is_some()
    }

    /// Forgets the replicas that are no longer being built.
    pub fn follow(&self, map: &PartitionMap) {
        self.0.lock().retain(|replica, failing| is_being_built(map, failing.database, *replica));
    }

    /// The replicas that were given up, each with its error.
    pub fn lasting(&self) -> Vec<(DatabaseId, ReplicaId, String)> {
        let all = self.0.lock();
        all.iter()
            .filter_map(|(id, failing)| Some((failing.database, *id, failing.verdict.clone()?)))
            .collect()
    }
}

fn is_being_built(map: &PartitionMap, database: DatabaseId, replica: ReplicaId) -> bool {
    let Some(database) = map.databases.get(&database) else { return false };
    let Some(operation) = database.operation.and_then(|id| map.operations.get(&id)) else { return false };
    match operation.kind {
        // A secondary cannot be copied before the primary exists.
        OperationKind::CreateDatabase | OperationKind::RestoreDatabase => {
            database.is_creating()
                && (replica == database.current.primary
                    || matches!(operation.step, OperationStep::Copying { .. }))
        }
        OperationKind::MoveReplica { built, .. } => {
            built == replica && database.phase == Phase::Stable && database.learners().any(|id| id == built)
        }
        _ => false,
    }
}
