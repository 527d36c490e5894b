//! The simulated operator, who knows which databases have lost most of their disks.
//!
//! When such a database reports a lost quorum, the operator orders `FORCE RECOVER DATABASE … ACCEPT DATA
//! LOSS`, and later drops the quarantined replicas. A temporary loss of quorum gets no order.

use super::SimWorld;
use crate::trace;
use quorate_model::{Command, Database, DatabaseChange, DatabaseId, OperationKind, Phase};
use std::collections::BTreeMap;

const CHECK_INTERVAL_MS: u64 = 500;

#[derive(Default)]
pub struct SimOperator {
    /// Databases that lost most of their replicas, and the time of each one's next check.
    damaged: BTreeMap<DatabaseId, u64>,
}

impl SimOperator {
    pub fn report_damage(&mut self, database: DatabaseId) {
        self.damaged.insert(database, 0);
    }

    /// One of the databases that are due.
    fn due(&mut self, now_ms: u64) -> Option<DatabaseId> {
        let (database, at) = self.damaged.iter_mut().find(|(_, at)| **at <= now_ms)?;
        *at = now_ms + CHECK_INTERVAL_MS;
        Some(*database)
    }
}

pub fn step(world: &mut SimWorld) {
    let Some(database) = world.operator.due(world.now_ms) else { return };
    let map = world.map();
    if world.is_healthy(&map, database) {
        world.operator.damaged.remove(&database);
        return;
    }
    let Some(record) = map.databases.get(&database) else { return };
    let recovers = record
        .operation
        .and_then(|id| map.operations.get(&id))
        .is_some_and(|o| matches!(o.kind, OperationKind::ForceRecover { .. }));
    match record.phase {
        Phase::QuorumLost { .. } if !recovers => {
            trace::note(&format!("ORDER force recovery of {database}, data loss accepted"));
            world.oracle.recovery_ordered(database);
            let now_ms = crate::clock::unix_ms(world.now_ms);
            world.propose(Command::BeginForceRecover { database, candidate: None, now_ms });
        }
        Phase::Stable => drop_quarantined(world, record),
        _ => {}
    }
}

fn drop_quarantined(world: &mut SimWorld, record: &Database) {
    let Some(replica) = record.replicas.keys().copied().find(|r| record.is_quarantined(*r)) else { return };
    trace::note(&format!("ORDER drop {replica}, which is quarantined"));
    let (database, version) = (record.id, record.version);
    world.propose(Command::Reconfigure {
        database,
        version,
        change: DatabaseChange::DropReplica { replica },
    });
}
