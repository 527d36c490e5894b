//! A coordinator: runs the same decisions as `quorate_reconfig_agent::coordinator`, sends orders and proposes
//! changes.
//!
//! Time has two values: before any delay has expired, and after every short delay has. Each pass may use
//! either. Reports are fresh and accurate; false suspicions and needless elections cover the effects of stale
//! ones.

use super::state::{Coordinator, Letter, Map, State};
use super::{Bounds, agent, invariants};
use crate::decisions::{Decisions, Quirk};
use quorate_model::{
    Applied, Change, Command, Database, Epoch, GateReport, InstanceRole, Lsn, NodeId, OperationId, Phase,
    Refusal, ReplicaId, ReplicaReport, ReplicaState, RunState, Timeline,
};
use quorate_reconfig_agent::decide::{
    Act, Claim, Failure, Heard, NodeDown, Progress, Reply, Timers, Trigger, View,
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
pub fn coordinate(state: &mut State, bounds: &Bounds, decisions: &Decisions, zombie: bool, late: bool) {
    let Some((mut coordinator, map)) = (match &state.zombie {
        Some((coordinator, map)) if zombie => Some((coordinator.clone(), map.clone())),
        _ if zombie => None,
        _ => Some((state.leader.clone(), state.map.clone())),
    }) else {
        return;
    };
    let Some(database) = map.database() else { return };
    let inner = Arc::make_mut(&mut coordinator);
    let reign = database.epoch.reign();
    if inner.progress.reign != reign {
        inner.progress = Progress::new(reign);
    }
    inner.progress.enter(database.phase.name(), EARLY);
    if decisions.quirk == Quirk::SpeaksForOperators
        && matches!(database.phase, Phase::QuorumLost { .. })
        && database.operation.is_none()
    {
        let order = Command::BeginForceRecover { database: database.id, candidate: None, now_ms: 0 };
        let _ = apply(state, order);
    }
    let acts = decide(state, bounds, decisions, inner, &map, database, if late { LATE } else { EARLY });
    for act in acts {
        let proposed = match act {
            Act::Order(order) => {
                let kind = order.what.kind();
                inner.progress.in_flight.insert((kind, order.replica));
                let letter = Letter {
                    from: inner.me,
                    epoch: order.epoch,
                    replica: order.replica,
                    kind,
                    awaited: true,
                };
                state.network.insert(letter, order.what);
                false
            }
            Act::Elect(trigger) => {
                let change = Change::Elect { coordinator: inner.me };
                if reign.primary <= u64::from(bounds.elections)
                    && propose(state, bounds, database, change).is_ok()
                {
                    inner.progress = Progress::new(state.map.database().map_or(reign, |d| d.epoch.reign()));
                    inner.progress.trigger = Some(plain(trigger));
                }
                true
            }
            Act::Propose { change, .. } => {
                // The next pass sees whether it was accepted.
                let _ = propose(state, bounds, database, change);
                true
            }
            Act::Claim { operation, attempt } => {
                let claim = Command::Claim { operation, attempt, owner: inner.me, now_ms: 0 };
                if let Ok(Applied::Attempt(attempt)) = apply(state, claim) {
                    inner.claims.insert(operation, Claim { attempt, since_ms: EARLY });
                }
                false
            }
            Act::Advance { operation, attempt, step, change, .. } => {
                let changes = change.is_some();
                // A change beyond the bounds fails as if the map were unreachable.
                if let Ok(change) = change.map(|change| within(state, bounds, database, change)).transpose() {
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
            Act::GiveUp { operation, attempt, because } => {
                execute(state, decisions, operation, attempt, |attempt| Command::CancelOperation {
                    operation,
                    attempt: Some(attempt),
                    because: Some(because),
                    now_ms: 0,
                });
                true
            }
            Act::EndOperation { operation, attempt, state: end, .. } => {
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
    state: &State,
    bounds: &Bounds,
    decisions: &Decisions,
    coordinator: &Coordinator,
    map: &Map,
    database: &Database,
    now_ms: u64,
) -> Vec<Act> {
    let down: BTreeMap<NodeId, NodeDown> = state
        .suspected
        .iter()
        .map(|node| (*node, NodeDown { since_ms: 0, reported_by: coordinator.me, silent_ms: 0 }))
        .collect();
    let reports: BTreeMap<ReplicaId, Heard> = database
        .replicas
        .keys()
        .filter_map(|id| Some((*id, report(state, bounds, database, *id)?)))
        .map(|(id, (report, led))| {
            let unwell_since_ms = (report.run != RunState::Running).then_some(0);
            (id, Heard { report, at_ms: now_ms, unwell_since_ms, led })
        })
        .collect();
    let timers = Timers {
        replace_after: NEVER,
        quorum_lost_after: if bounds.quorum_lost { EARLY } else { NEVER },
        ..Timers::default()
    };
    let view = View {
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
    state: &State,
    bounds: &Bounds,
    database: &Database,
    id: ReplicaId,
) -> Option<(ReplicaReport, Option<Epoch>)> {
    let node = database.node_of(id)?;
    if state.off.contains(&node) {
        return None;
    }
    let mut report = ReplicaReport {
        replica: id,
        database: database.id,
        node,
        run: RunState::Absent,
        role: InstanceRole::Unknown,
        promise: Epoch::default(),
        position: None,
        timeline: Timeline(0),
        streaming: None,
        flush_lsn: Lsn(0),
        lag_bytes: 0,
        gate: GateReport::Closed,
        pid: None,
        data_directory: String::new(),
        socket: String::new(),
        sessions: 0,
        size_bytes: 0,
    };
    let Some(replica) = state.replicas.get(&id) else { return Some((report, None)) };
    report.run = replica.standing.run.clone();
    report.role = replica.standing.role;
    report.promise = replica.standing.promise();
    report.timeline = replica.instance.timeline();
    report.gate = replica.gate;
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
fn plain(trigger: Trigger) -> Trigger {
    Trigger { reason: String::new(), reported_by: None, detect_ms: 0, ..trigger }
}

fn apply(state: &mut State, command: Command) -> Result<Applied, Refusal> {
    Arc::make_mut(&mut state.map.0).apply(command)
}

/// Records an operation's step under the attempt that the coordinator claimed.
fn execute(
    state: &mut State,
    decisions: &Decisions,
    operation: OperationId,
    attempt: u32,
    command: impl FnOnce(u32) -> Command,
) {
    let before = state.map.clone();
    let claimed = match before.0.operations.get(&operation) {
        Some(current) if decisions.quirk == Quirk::ObeysReplaced => current.attempt,
        _ => attempt,
    };
    let _ = apply(state, command(claimed));
    invariants::recorded(&before, state, Some((operation, attempt)));
}

/// The version of the record that a step is decided against.
fn version(state: &State, decisions: &Decisions, seen: &Database) -> u64 {
    match state.map.database() {
        Some(record) if decisions.quirk == Quirk::ObeysReplaced => record.version,
        _ => seen.version,
    }
}

/// Proposes against the version seen. A change beyond the bounds fails as if the map were unreachable.
fn propose(state: &mut State, bounds: &Bounds, seen: &Database, change: Change) -> Result<Applied, Refusal> {
    let change = within(state, bounds, seen, change)?;
    let before = state.map.clone();
    let applied = apply(state, Command::Reconfigure { database: seen.id, version: seen.version, change });
    invariants::recorded(&before, state, None);
    applied
}

/// Refuses a change beyond the bounds, and clears the timestamp of others.
fn within(state: &State, bounds: &Bounds, seen: &Database, change: Change) -> Result<Change, Refusal> {
    match change {
        Change::AllocateReplica { .. } if state.map.0.last_id >= bounds.last_id() => {
            Err(Refusal::LimitReached("replicas".to_owned()))
        }
        Change::Join { .. } if seen.epoch.config >= u64::from(bounds.joins) => {
            Err(Refusal::LimitReached("changes of voters".to_owned()))
        }
        Change::MarkReplica { replica, state: ReplicaState::Down { .. } } => {
            Ok(Change::MarkReplica { replica, state: ReplicaState::Down { since_ms: 0 } })
        }
        change => Ok(change),
    }
}

/// Delivers an order's result to its sender, if that still waits.
pub fn answer(state: &mut State, letter: Letter, outcome: Result<Reply, Failure>) {
    if !letter.awaited {
        return;
    }
    let retry = Timers::default().retry;
    let take = |progress: &mut Progress| {
        if progress.reign != letter.epoch.reign() {
            return;
        }
        progress.on_reply(letter.kind, letter.replica, letter.epoch, outcome, EARLY, retry);
        for failure in progress.failures.values_mut() {
            failure.count = failure.count.min(FAILURES_COUNTED);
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
pub fn give_up(state: &mut State, letter: Letter) {
    let Some(what) = state.network.remove(&letter) else { return };
    state.network.insert(Letter { awaited: false, ..letter }, what);
    answer(state, letter, Err(agent::failure()));
}

/// Another node becomes leader, knowing only the map. The former leader may continue as a zombie.
pub fn take_over(state: &mut State, former_goes_on: bool) {
    let me = NodeId(state.leader.me.0 + 1);
    let progress = Progress::default();
    let former =
        std::mem::replace(&mut state.leader, Arc::new(Coordinator { me, progress, claims: BTreeMap::new() }));
    let letters: Vec<Letter> = state.network.keys().copied().filter(|l| l.from == former.me).collect();
    state.zombie = former_goes_on.then(|| (former, state.map.clone()));
    if !former_goes_on {
        // Its orders stay in flight, but are no longer awaited.
        for letter in letters {
            if let Some(what) = state.network.remove(&letter) {
                state.network.insert(Letter { awaited: false, ..letter }, what);
            }
        }
    }
}
