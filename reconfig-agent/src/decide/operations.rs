//! The steps of operations. Each step first checks whether its work is already done.
//!
//! A coordinator claims an operation before it acts for it. A step and its change of the record are one log
//! entry, so a successor sees both or neither. The map names everything that an operation creates, so that a
//! later attempt or a rollback finds it.

use super::decision::{Act, Note, advance, at, end, order};
use super::membership::joined;
use super::order::{OrderKind, What, allowed, barrier};
use super::ownership::{UnderWay, held_for, mine, running, under_way};
use super::progress::Progress;
use super::view::{Health, View};
use quorate_model::operation::MAX_ATTEMPTS;
use quorate_model::{
    Change, Database, EventKind, InstanceRole, Lineage, Lsn, NodeId, Operation, OperationKind,
    OperationState, ReplicaId, RunState, Step, Timeline,
};

/// The least time between two claims of one operation by one coordinator. Longer than two nodes can both
/// believe that they lead.
const RECLAIM_MS: u64 = 2_000;

/// How long a switchover that was taken over waits for its target to follow again, milliseconds.
const RETURN_MS: u64 = 15_000;

/// Claims a running operation that this coordinator does not own. It waits before reclaiming one, because a
/// deposed leader would otherwise use up all attempts before it notices.
pub fn claim(view: &View<'_>, database: &Database) -> Option<Act> {
    let UnderWay::Elsewhere = under_way(view, database) else { return None };
    let operation = running(view, database)?;
    if view.claims.contains_key(&operation.id) && held_for(view, operation) < RECLAIM_MS {
        return None;
    }
    Some(Act::Claim { operation: operation.id, attempt: operation.attempt })
}

/// Rolls back an operation that exceeded its limits, or fails it if it cannot be rolled back.
pub fn give_up(view: &View<'_>, database: &Database) -> Option<Act> {
    let operation = mine(view, database).filter(|o| o.state == OperationState::Running)?;
    let because = overdue(view, operation)?;
    if operation.can_be_cancelled().is_ok() {
        return Some(Act::GiveUp { operation: operation.id, attempt: operation.attempt, because });
    }
    (operation.kind != OperationKind::DropDatabase)
        .then(|| end(operation, OperationState::Failed(because), Note::Nothing))
}

fn overdue(view: &View<'_>, operation: &Operation) -> Option<String> {
    if operation.attempt > MAX_ATTEMPTS {
        return Some(format!("{MAX_ATTEMPTS} coordinators did not finish it; last step: {}", operation.step));
    }
    let limit_ms = operation.kind.limit_ms();
    (held_for(view, operation) > limit_ms)
        .then(|| format!("not finished within {} minutes; last step: {}", limit_ms / 60_000, operation.step))
}

fn failed(operation: &Operation, reason: impl Into<String>) -> Vec<Act> {
    vec![end(operation, OperationState::Failed(reason.into()), Note::Nothing)]
}

/// Creating: the nodes initialise and copy the instance without orders. Then follow the barrier, the gate and
/// the record.
pub fn creating(view: &View<'_>, database: &Database, progress: &Progress) -> Vec<Act> {
    let operation = match under_way(view, database) {
        UnderWay::Elsewhere => return Vec::new(),
        UnderWay::Mine(operation) => Some(operation),
        UnderWay::Nothing => None,
    };
    let primary = database.current.primary;
    let mut acts = Vec::new();
    let Some(report) = view.report(primary).filter(|r| r.is_healthy()) else {
        acts.extend(at(operation, Step::Initialising { replica: primary }));
        return acts;
    };
    if report.role != InstanceRole::Primary {
        // Its node restarted during the creation, and every instance starts as a standby.
        let what = What::Promote {
            sync_names: database.current.sync_names(),
            allowed: allowed(database),
            uuid: uuid::Uuid::from_u128(database.id.0.into()),
        };
        acts.extend(order(view, database, progress, primary, what));
        return acts;
    }
    let of = database.current.voters.len();
    let ready = database.current.voters.iter().filter(|r| view.is_ready(database, **r)).count();
    if ready < of {
        acts.extend(at(operation, Step::Copying { ready: ready as u32, of: of as u32 }));
        return acts;
    }
    if !progress.passed_barrier_of(database.epoch) {
        acts.extend(at(operation, Step::Opening));
        acts.extend(order(view, database, progress, primary, barrier(database)));
        return acts;
    }
    if !progress.opened {
        acts.extend(order(view, database, progress, primary, What::Open));
        return acts;
    }
    let first = Lineage {
        epoch: database.epoch.reign(),
        timeline: report.timeline.max(Timeline(1)),
        start_lsn: Lsn(0),
        uuid: uuid::Uuid::from_u128(database.id.0.into()),
    };
    let change = Change::Stabilize { lineage: Some(first) };
    let note = Note::Event {
        kind: EventKind::Created,
        reason: "create database".to_owned(),
        from: None,
        to: Some(primary),
    };
    acts.push(match operation {
        Some(operation) => advance(operation, Step::Opening, change, note),
        None => Act::Propose { change, note },
    });
    acts
}

/// Dropping: the nodes delete their data without orders, then the operation ends and removes the record. A
/// node that is down deletes directories unknown to the map when it returns.
pub fn dropping(view: &View<'_>, database: &Database) -> Vec<Act> {
    let operation = match under_way(view, database) {
        UnderWay::Elsewhere => return Vec::new(),
        UnderWay::Mine(operation) => Some(operation),
        UnderWay::Nothing => None,
    };
    // Quarantined replicas have no reconciler. Their directories are deleted once the record is gone.
    let left: Vec<ReplicaId> = database
        .copies()
        .filter(|id| database.node_of(*id).is_some_and(|n| !view.down.contains_key(&n)))
        .filter(|id| view.report(*id).is_none_or(|r| r.run != RunState::Absent))
        .collect();
    let event = |kind, reason: &str| Note::Event { kind, reason: reason.to_owned(), from: None, to: None };
    let Some(operation) = operation else {
        let note = event(EventKind::Dropped, "drop database");
        return if left.is_empty() {
            vec![Act::Propose { change: Change::Remove, note }]
        } else {
            Vec::new()
        };
    };
    let overdue = overdue(view, operation);
    if !left.is_empty() && overdue.is_none() {
        return at(Some(operation), Step::Deleting { left: left.len() as u32 }).into_iter().collect();
    }
    let note = match operation.kind {
        OperationKind::DropDatabase => event(EventKind::Dropped, "drop database"),
        _ => event(EventKind::TakenBack, operation.state.error().unwrap_or("create database was cancelled")),
    };
    let state = match (&operation.kind, overdue) {
        (OperationKind::DropDatabase, Some(_)) if !left.is_empty() => {
            let names: Vec<String> = left.iter().map(ReplicaId::to_string).collect();
            OperationState::Failed(format!("the nodes of {} still have data to delete", names.join(", ")))
        }
        (OperationKind::DropDatabase, _) => OperationState::Done,
        _ => operation.end_of_way_back(),
    };
    vec![end(operation, state, note)]
}

/// The target of a switchover that has begun to drain, for an election that interrupts it.
pub fn wished(view: &View<'_>, database: &Database) -> Option<ReplicaId> {
    let operation = running(view, database)?;
    let (OperationKind::Switchover { to }, Step::Switching { from, .. }) = (&operation.kind, &operation.step)
    else {
        return None;
    };
    match to {
        Some(node) => database.replicas_on(*node).next(),
        // The candidate that was already elected, otherwise any healthy voter.
        None if database.current.primary != *from => Some(database.current.primary),
        None => database.current.voters.iter().copied().find(|r| view.health(database, *r) == Health::Well),
    }
}

/// The next step of an operation on a stable database. `None` lets normal maintenance run.
pub fn stable(
    view: &View<'_>,
    database: &Database,
    progress: &Progress,
    operation: &Operation,
) -> Option<Vec<Act>> {
    if matches!(operation.state, OperationState::Cancelling { .. }) {
        return Some(take_back(database, operation));
    }
    match &operation.kind {
        OperationKind::CreateDatabase => Some(vec![end(operation, OperationState::Done, Note::Nothing)]),
        OperationKind::DropDatabase => None,
        OperationKind::Switchover { to } => switchover(view, database, progress, operation, *to),
        OperationKind::MoveReplica { from, built, .. } => {
            move_replica(view, database, operation, *from, *built)
        }
        OperationKind::ForceRecover { .. } => Some(match operation.step {
            Step::Recovering { .. } => vec![end(operation, OperationState::Done, Note::Nothing)],
            _ => failed(operation, "enough replicas answered: nothing had to be given up"),
        }),
    }
}

/// Removes what the operation created, then ends it.
fn take_back(database: &Database, operation: &Operation) -> Vec<Act> {
    let built = match operation.kind {
        OperationKind::MoveReplica { built, .. } => Some(built),
        _ => None,
    };
    match built {
        Some(built) if database.replicas.contains_key(&built) && !database.members().contains(&built) => {
            let note = Note::Event {
                kind: EventKind::TakenBack,
                reason: operation.state.error().unwrap_or("move replica was cancelled").to_owned(),
                from: Some(built),
                to: None,
            };
            let change = Change::DropReplica { replica: built };
            vec![advance(operation, Step::TakingBack { replica: built }, change, note)]
        }
        _ => vec![end(operation, operation.end_of_way_back(), Note::Nothing)],
    }
}

fn switchover(
    view: &View<'_>,
    database: &Database,
    progress: &Progress,
    operation: &Operation,
    to: Option<NodeId>,
) -> Option<Vec<Act>> {
    let primary = database.current.primary;
    // A failover may also have moved the primary to the target.
    let is_there = match (to, &operation.step) {
        (Some(node), _) => database.node_of(primary) == Some(node),
        (None, Step::Switching { from, .. }) => *from != primary,
        (None, _) => false,
    };
    if is_there {
        return Some(vec![end(operation, OperationState::Done, Note::Nothing)]);
    }
    // Each attempt switches once. If an earlier attempt was interrupted and missed the target, this one tries
    // again.
    if let Step::Switching { from, attempt } = operation.step
        && attempt == operation.attempt
    {
        let because = match from == primary {
            true => "the primary stayed: all other replicas were behind it".to_owned(),
            false => format!("{primary} became the primary: the target was behind it"),
        };
        return Some(failed(operation, because));
    }
    let target = match to {
        Some(node) => database.replicas_on(node).find(|r| database.current.voters.contains(r)),
        None => view.successor(database),
    };
    let Some(target) = target.filter(|r| view.is_ready(database, *r)) else {
        // A new coordinator may lack reports, and after a takeover the target may have just lost its primary.
        let unheard = database.current.voters.iter().any(|r| view.health(database, *r) == Health::Unknown);
        if (unheard || operation.attempt > 1) && held_for(view, operation) < RETURN_MS {
            return None;
        }
        let because = "the target does not follow the primary closely; see SHOW REPLICAS";
        return Some(failed(operation, because));
    };
    if !progress.checkpointed && progress.failures_of(OrderKind::Checkpoint, primary) == 0 {
        let mut acts: Vec<Act> = at(Some(operation), Step::Checkpointing).into_iter().collect();
        acts.extend(order(view, database, progress, primary, What::Checkpoint));
        return Some(acts);
    }
    let change = Change::Switch { coordinator: view.me, to: Some(target) };
    let step = Step::Switching { from: primary, attempt: operation.attempt };
    Some(vec![advance(operation, step, change, Note::Nothing)])
}

fn move_replica(
    view: &View<'_>,
    database: &Database,
    operation: &Operation,
    from: ReplicaId,
    built: ReplicaId,
) -> Option<Vec<Act>> {
    if !database.replicas.contains_key(&built) {
        return Some(failed(operation, format!("{built} was lost while it was built")));
    }
    if from == database.current.primary {
        let because = format!("{from} became the primary meanwhile; switch over to another node first");
        return Some(if operation.can_be_cancelled().is_ok() {
            vec![Act::GiveUp { operation: operation.id, attempt: operation.attempt, because }]
        } else {
            failed(operation, because)
        });
    }
    let votes = |r: ReplicaId| database.current.voters.contains(&r);
    // A failover may have made it a voter, or the primary.
    let counts = database.current.contains(built);
    if counts && !votes(from) {
        if database.replicas.contains_key(&from) {
            let note = Note::Event {
                kind: EventKind::ReplicaBuilt,
                reason: format!("moved: {built} replaces {from}"),
                from: Some(from),
                to: Some(built),
            };
            let change = Change::DropReplica { replica: from };
            return Some(vec![advance(operation, Step::Discarding { replica: from }, change, note)]);
        }
        return Some(vec![end(operation, OperationState::Done, Note::Nothing)]);
    }
    if counts && database.copies().count() <= database.copies as usize {
        let because =
            format!("{built} took the place of a copy that was lost meanwhile, and {from} is needed");
        return Some(failed(operation, because));
    }
    if counts || view.is_ready(database, built) {
        let mut voters = database.current.voters.clone();
        voters.remove(&from);
        if built != database.current.primary {
            voters.insert(built);
        }
        // The primary would have no voter. Maintenance adds one first.
        if voters.is_empty() {
            return None;
        }
        return Some(vec![advance(operation, Step::Exchanging, joined(database, voters), Note::Nothing)]);
    }
    at(Some(operation), Step::Copying { ready: 0, of: 1 }).map(|act| vec![act])
}
