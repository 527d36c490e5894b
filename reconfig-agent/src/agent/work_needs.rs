//! Which kind of place in the work queue a replica needs, according to the map. Pure.

use super::fencing::route;
use quorate_model::tenants::TEMPLATE;
use quorate_model::{Database, OperationStep, PartitionMap, Phase, ReplicaId, ReplicaState, SettingOwner};
use quorate_tasks::WorkKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WorkNeed {
    Place(WorkKind),
    /// The primary is still being created. A secondary that took a place now would only keep it from others.
    Primary,
    /// The work cannot be done now.
    Nothing,
}

pub(super) type NeedOf = fn(&PartitionMap, &Database, ReplicaId) -> WorkNeed;

/// Whether the database may be unable to commit until this replica works.
fn restores_quorum(database: &Database, replica: ReplicaId) -> bool {
    let is_up = |id: &&ReplicaId| {
        **id != replica && database.replicas.get(*id).is_some_and(|other| other.state == ReplicaState::Up)
    };
    let current = &database.current;
    let commits_without = database.is_settled()
        && current.primary != replica
        && current.voters.iter().filter(is_up).count() >= current.k.max(1) as usize;
    !database.is_following() && !commits_without
}

pub(super) fn to_start(map: &PartitionMap, database: &Database, replica: ReplicaId) -> WorkNeed {
    // A restarted primary serves only after an election, and becomes urgent with the other replicas when that begins.
    // While failover is suspended, it must run first.
    let awaits_election =
        database.current.primary == replica && !map.is_failover_suspended(SettingOwner::Database(database));
    WorkNeed::Place(match database.phase {
        Phase::Waking => WorkKind::Wake,
        Phase::Stable if awaits_election => WorkKind::Start,
        _ if restores_quorum(database, replica) => WorkKind::QuorumStart,
        _ => WorkKind::Start,
    })
}

pub(super) fn to_rewind(_: &PartitionMap, database: &Database, replica: ReplicaId) -> WorkNeed {
    match route(database) {
        None => WorkNeed::Nothing,
        Some(_) if restores_quorum(database, replica) => WorkNeed::Place(WorkKind::QuorumCopy),
        Some(_) => WorkNeed::Place(WorkKind::Rewind),
    }
}

/// For a database whose primary is in this region.
pub(super) fn to_build(map: &PartitionMap, database: &Database, replica: ReplicaId) -> WorkNeed {
    if database.is_creating() {
        return to_create(map, database, replica);
    }
    let has_source = database.primary().is_some_and(|primary| !map.is_damaged(database, primary));
    if !has_source || database.members().contains(&replica) {
        return WorkNeed::Nothing;
    }
    WorkNeed::Place(if restores_quorum(database, replica) { WorkKind::QuorumCopy } else { WorkKind::Rebuild })
}

/// A secondary begins only once its primary has left the queue, which the step `Restoring` shows. Earlier, it would
/// keep an idle PostgreSQL running.
pub(super) fn to_restore_secondary(map: &PartitionMap, database: &Database, _: ReplicaId) -> WorkNeed {
    let operation = database.operation.and_then(|id| map.operations.get(&id));
    match operation.filter(|_| database.is_creating()).map(|operation| &operation.step) {
        Some(OperationStep::Recorded) => WorkNeed::Primary,
        Some(OperationStep::Restoring(_) | OperationStep::Copying { .. }) => {
            WorkNeed::Place(WorkKind::Restore)
        }
        _ => WorkNeed::Nothing,
    }
}

/// Whether a database that is being created has a primary to copy or follow.
pub(super) fn has_first_primary(map: &PartitionMap, database: &Database) -> bool {
    let operation = database.operation.and_then(|id| map.operations.get(&id));
    operation.is_none_or(|operation| {
        matches!(operation.step, OperationStep::Copying { .. } | OperationStep::Opening)
    })
}

fn to_create(map: &PartitionMap, database: &Database, replica: ReplicaId) -> WorkNeed {
    let is_primary = database.current.primary == replica;
    let is_restore = map.backups.restores.contains_key(&database.id);
    let has_template = map.database_value(database.id, &TEMPLATE).is_some();
    match (is_primary, has_template) {
        (false, _) if !has_first_primary(map, database) => WorkNeed::Primary,
        _ if is_restore => WorkNeed::Place(WorkKind::Restore),
        (_, true) => WorkNeed::Place(WorkKind::Template),
        (true, false) => WorkNeed::Place(WorkKind::Creation),
        (false, false) => WorkNeed::Place(WorkKind::CreationCopy),
    }
}
