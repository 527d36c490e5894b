//! A coordinator: runs the same decisions as `quorate_reconfig_agent::coordinator`, sends orders and proposes
//! changes.
//!
//! Time has two values: before any delay has expired, and after every short delay has. Each pass may use
//! either. Reports are fresh and accurate; false suspicions and needless elections cover the effects of stale
//! ones.

use super::state::{ModelCoordinator, ModelMap, OrderKey, WritesState};
use super::{WriteBounds, agent, invariants};
use crate::decisions::{Decisions, Mutation};
use quorate_model::{
    Command, CommandError, CommandResult, Database, DatabaseChange, Epoch, NodeId, OperationId, Phase,
    ReplicaId, ReplicaReport, ReplicaState, RunState,
};
use quorate_reconfig_agent::decide::{
    ClusterView, Decision, LastReport, NodeDown, OperationClaim, OrderError, OrderReply, TermProgress,
    Timers, Trigger,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The initial leader. Leaders hold no replicas here, so they fail independently of them.
pub const FIRST_COORDINATOR: NodeId = NodeId(10);
/// The time at which every record is first seen.
pub const EARLY: u64 = 1_000;
/// A time after all delays except slow replacement and the limits of operations.
pub const LATE: u64 = 200_000;
const NEVER: u64 = u64::MAX / 4;
/// A higher count of failed orders changes no decision.
const FAILURES_COUNTED: u32 = 3;

/// One decision pass of the leader or the zombie.
pub fn coordinate(
    state: &mut WritesState,
    bounds: &WriteBounds,
    decisions: &Decisions,
    zombie: bool,
    late: bool,
) {
    let Some((mut coordinator, map)) = (match &state.zombie {
        Some((coordinator, map)) if zombie => Some((coordinator.clone(), map.clone())),
        _ if zombie => None,
        _ => Some((state.leader.clone(), state.map.clone())),
    }) else {
        return;
    };
    let Some(database) = map.database() else { return };
    let inner = Arc::make_mut(&mut coordinator);
    let term = database.epoch.term();
    if inner.progress.term != term {
        inner.progress = TermProgress::new(term);
    }
    inner.progress.enter(database.phase.name(), EARLY);
    if decisions.mutation == Mutation::RecoversWithoutOrder
        && matches!(database.phase, Phase::QuorumLost { .. })
        && database.operation.is_none()
    {
        let order = Command::BeginForceRecover { database: database.id, candidate: None, now_ms: 0 };
        let _ = apply(state, order);
    }
    let acts = decide(state, bounds, decisions, inner, &map, database, if late { LATE } else { EARLY });
    for act in acts {
        let proposed = match act {
            Decision::Order(order) => {
                let kind = order.action.kind();
                inner.progress.in_flight.insert((kind, order.replica));
                let letter = OrderKey {
                    from: inner.me,
                    epoch: order.epoch,
                    replica: order.replica,
                    kind,
                    awaited: true,
                };
                state.network.insert(letter, order.action);
                false
            }
            Decision::Elect(trigger) => {
                let change = DatabaseChange::Elect { coordinator: inner.me };
                if term.primary <= u64::from(bounds.elections)
                    && propose(state, bounds, database, change).is_ok()
                {
                    inner.progress = TermProgress::new(state.map.database().map_or(term, |d| d.epoch.term()));
                    inner.progress.trigger = Some(without_details(trigger));
                }
                true
            }
            Decision::Propose { change, .. } => {
                // The next pass sees whether it was accepted.
                let _ = propose(state, bounds, database, change);
                true
            }
            Decision::Claim { operation, attempt } => {
                let claim = Command::Claim { operation, attempt, owner: inner.me, now_ms: 0 };
                if let Ok(CommandResult::Attempt(attempt)) = apply(state, claim) {
                    inner.claims.insert(operation, OperationClaim { attempt, since_ms: EARLY });
                }
                false
            }
            Decision::Advance { operation, attempt, step, change, .. } => {
                let changes = change.is_some();
                // A change beyond the bounds fails as if the map were unreachable.
                if let Ok(change) =
                    change.map(|change| within_bounds(state, bounds, database, change)).transpose()
                {
                    let change = change.map(|change| (version(state, decisions, database), change));
                    execute(state, decisions, operation, attempt, |attempt| Command::Advance {
                        operation,
                        attempt,
                        step,
                        change,
                        now_ms: 0,
                    });
                }
                changes
            }
            Decision::Abort { operation, attempt, because } => {
                execute(state, decisions, operation, attempt, |attempt| Command::CancelOperation {
                    operation,
                    attempt: Some(attempt),
                    because: Some(because),
                    now_ms: 0,
                });
                true
            }
            Decision::EndOperation { operation, attempt, state: end, .. } => {
                execute(state, decisions, operation, attempt, |attempt| Command::EndOperation {
                    operation,
                    attempt,
                    state: end,
                    now_ms: 0,
                });
                true
            }
        };
        if proposed {
            break;
        }
    }
    match &mut state.zombie {
        Some((z, _)) if zombie => *z = coordinator,
        _ => state.leader = coordinator,
    }
}

fn decide(
    state: &WritesState,
    bounds: &WriteBounds,
    decisions: &Decisions,
    coordinator: &ModelCoordinator,
    map: &ModelMap,
    database: &Database,
    now_ms: u64,
) -> Vec<Decision> {
    let down: BTreeMap<NodeId, NodeDown> = state
        .suspected
        .iter()
        .map(|node| (*node, NodeDown { since_ms: 0, reported_by: coordinator.me, silent_ms: 0 }))
        .collect();
    let reports: BTreeMap<ReplicaId, LastReport> = database
        .replicas
        .keys()
        .filter_map(|id| Some((*id, report(state, bounds, database, *id)?)))
        .map(|(id, (report, led))| {
            let unhealthy_since_ms = (report.run != RunState::Running).then_some(0);
            (id, LastReport { report, at_ms: now_ms, unhealthy_since_ms, last_open_term: led })
        })
        .collect();
    let timers = Timers {
        replace_after: NEVER,
        quorum_lost_after: if bounds.quorum_lost { EARLY } else { NEVER },
        ..Timers::default()
    };
    let view = ClusterView {
        verdicts: &quorate_model::NodeVerdicts::new(),
        troubles: Default::default(),
        me: coordinator.me,
        now_ms,
        unix_ms: 0,
        leading_since_ms: 0,
        map: &map.0,
        down: &down,
        disks: &BTreeMap::new(),
        reports: &reports,
        claims: &coordinator.claims,
        timers: &timers,
    };
    (decisions.next)(&view, database, &coordinator.progress)
}

/// The replica's report, unless its node is powered off.
fn report(
    state: &WritesState,
    bounds: &WriteBounds,
    database: &Database,
    id: ReplicaId,
) -> Option<(ReplicaReport, Option<Epoch>)> {
    let node = database.node_of(id)?;
    if state.off.contains(&node) {
        return None;
    }
    let mut report = ReplicaReport::absent(database.id, id, node);
    let Some(replica) = state.replicas.get(&id) else { return Some((report, None)) };
    report.run = replica.fencing.run.clone();
    report.role = replica.fencing.role;
    report.promise = replica.fencing.promise();
    report.timeline = replica.instance.timeline();
    report.gate = replica.gate;
    report.details.sleep_offer = replica.offers_sleep.then(Default::default);
    report.details.is_stalled = bounds.stalls && replica.fencing.leading == Some(Epoch::new(0, 1, 0));
    report.details.needs_rebuild = replica.has_given_up_rewinds && report.run == RunState::Divergent;
    if bounds.stuck == Some(id) {
        report.run = RunState::Hung;
        report.details.needs_rebuild = true;
    }
    // Only rewinds need the position.
    report.position = bounds.rewinds.then(|| replica.instance.position());
    report.streaming = replica
        .downstream
        .as_ref()
        .filter(|route| state.is_streaming(route.primary, id))
        .map(|route| route.epoch);
    Some((report, replica.led))
}

/// Removes details that no decision uses.
fn without_details(trigger: Trigger) -> Trigger {
    let reason = if trigger.is_wake() { trigger.reason.clone() } else { String::new() };
    Trigger { reason, reported_by: None, detect_ms: 0, ..trigger }
}

fn apply(state: &mut WritesState, command: Command) -> Result<CommandResult, CommandError> {
    Arc::make_mut(&mut state.map.0).apply(command)
}

/// Records an operation's step under the attempt that the coordinator claimed.
fn execute(
    state: &mut WritesState,
    decisions: &Decisions,
    operation: OperationId,
    attempt: u32,
    command: impl FnOnce(u32) -> Command,
) {
    let before = state.map.clone();
    let claimed = match before.0.operations.get(&operation) {
        Some(current) if decisions.mutation == Mutation::ObeysReplaced => current.attempt,
        _ => attempt,
    };
    let _ = apply(state, command(claimed));
    invariants::check_map_change(&before, state, Some((operation, attempt)));
}

/// The version of the record that a step is decided against.
fn version(state: &WritesState, decisions: &Decisions, seen: &Database) -> u64 {
    match state.map.database() {
        Some(record) if decisions.mutation == Mutation::ObeysReplaced => record.version,
        _ => seen.version,
    }
}

/// Proposes against the version seen. A change beyond the bounds fails as if the map were unreachable.
fn propose(
    state: &mut WritesState,
    bounds: &WriteBounds,
    seen: &Database,
    change: DatabaseChange,
) -> Result<CommandResult, CommandError> {
    let change = within_bounds(state, bounds, seen, change)?;
    let before = state.map.clone();
    let applied = apply(state, Command::Reconfigure { database: seen.id, version: seen.version, change });
    invariants::check_map_change(&before, state, None);
    applied
}

/// Refuses a change beyond the bounds, and clears the timestamp of others.
fn within_bounds(
    state: &WritesState,
    bounds: &WriteBounds,
    seen: &Database,
    change: DatabaseChange,
) -> Result<DatabaseChange, CommandError> {
    match change {
        DatabaseChange::AllocateReplica { .. } if state.map.0.last_id >= bounds.last_id() => {
            Err(CommandError::LimitReached("replicas".to_owned()))
        }
        DatabaseChange::Join { .. } if seen.epoch.config >= u64::from(bounds.joins) => {
            Err(CommandError::LimitReached("changes of voters".to_owned()))
        }
        DatabaseChange::MarkReplica { replica, state: ReplicaState::Down { .. } } => {
            Ok(DatabaseChange::MarkReplica { replica, state: ReplicaState::Down { since_ms: 0 } })
        }
        change => Ok(change),
    }
}

/// Delivers an order's result to its sender, if that still waits.
pub fn answer(state: &mut WritesState, letter: OrderKey, outcome: Result<OrderReply, OrderError>) {
    if !letter.awaited {
        return;
    }
    let retry = Timers::default().retry;
    let take = |progress: &mut TermProgress| {
        if progress.term != letter.epoch.term() {
            return;
        }
        progress.on_reply(letter.kind, letter.replica, letter.epoch, outcome, EARLY, retry);
        for failure in progress.failures.values_mut() {
            failure.count = failure.count.min(FAILURES_COUNTED);
            failure.retry_at_ms = failure.retry_at_ms.min(EARLY + retry);
            failure.last = agent::failure();
        }
    };
    if state.leader.me == letter.from {
        take(&mut Arc::make_mut(&mut state.leader).progress);
    } else if let Some((zombie, _)) = &mut state.zombie
        && zombie.me == letter.from
    {
        take(&mut Arc::make_mut(zombie).progress);
    }
}

/// An order times out at its sender. It may still arrive.
pub fn time_out(state: &mut WritesState, letter: OrderKey) {
    let Some(what) = state.network.remove(&letter) else { return };
    state.network.insert(OrderKey { awaited: false, ..letter }, what);
    answer(state, letter, Err(agent::failure()));
}

/// Another node becomes leader, knowing only the map. The former leader may continue as a zombie.
pub fn take_over(state: &mut WritesState, former_goes_on: bool) {
    let me = NodeId(state.leader.me.0 + 1);
    let progress = TermProgress::default();
    let former = std::mem::replace(
        &mut state.leader,
        Arc::new(ModelCoordinator { me, progress, claims: BTreeMap::new() }),
    );
    let letters: Vec<OrderKey> = state.network.keys().copied().filter(|l| l.from == former.me).collect();
    state.zombie = former_goes_on.then(|| (former, state.map.clone()));
    if !former_goes_on {
        // Its orders stay in flight, but are no longer awaited.
        for letter in letters {
            if let Some(what) = state.network.remove(&letter) {
                state.network.insert(OrderKey { awaited: false, ..letter }, what);
            }
        }
    }
}
