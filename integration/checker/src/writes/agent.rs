//! A node's agent: executes orders and reconciles replicas, using the daemon's `FencingState`.
//!
//! The steps of an order follow `quorate_reconfig_agent::agent`. Where another order can interleave, they are
//! separate steps of the model too.

use super::bounds::WriteBounds;
use super::lease;
use super::postgres::{ModelInstance, ModelMode, ModelSyncNames, ModelWalSender, WalEntry};
use super::state::{
    ModelMap, ModelReplica, ModelRewind, OrderInProgress, OrderKey, WritesState, empty_sync_names,
};
use crate::decisions::Mutation;
use crate::property;
use quorate_model::position::{Relation, relate};
use quorate_model::{
    Configuration, Database, Epoch, GateReport, HistoryEntry, InstanceRole, NodeId, ReplicaId, RunState,
};
use quorate_reconfig_agent::agent::fencing::{FenceEffect, ReplicaTask, may_wake_as_primary, route};
use quorate_reconfig_agent::decide::{Fenced, OrderAction, OrderError, OrderKind, OrderReply, PromoteReply};
use quorate_reconfig_agent::tunnel::Route;
use std::collections::BTreeSet;
use std::sync::Arc;

type Outcome = Result<OrderReply, OrderError>;

/// A generic failure. No decision depends on its text.
pub fn failure() -> OrderError {
    OrderError::Unreachable(String::new())
}

fn promise(replica: &mut ModelReplica, id: ReplicaId, epoch: Epoch) -> Result<(), OrderError> {
    let refused = |promise| OrderError::Promised { replica: id, promise };
    match replica.fencing.begin_promise(epoch).map_err(refused)? {
        Some(term) => replica.fencing.promise_persisted(term).map_err(refused),
        None => Ok(()),
    }
}

fn accept_membership(replica: &mut ModelReplica, id: ReplicaId, epoch: Epoch) -> Result<(), OrderError> {
    match replica.mutation {
        Mutation::AcceptsOldMembership => replica.fencing.check_epoch(id, epoch),
        _ => replica.fencing.accept_membership(id, epoch),
    }
}

/// Executes an order up to its first interleaving point. Returns `None` if it is still in progress.
pub fn execute(state: &mut WritesState, letter: OrderKey, what: OrderAction) -> Option<Outcome> {
    let id = letter.replica;
    let is_on = state.replicas.get(&id).is_some_and(|r| state.is_on(r));
    let Some(replica) = state.replica(id).filter(|_| is_on) else { return Some(Err(failure())) };
    let epoch = letter.epoch;
    let outcome = match what {
        OrderAction::Fence => fence(replica, id, epoch),
        OrderAction::Promote { sync_names, allowed, uuid } => {
            if let Err(failure) = promise(replica, id, epoch) {
                return Some(Err(failure));
            }
            if let Err(failure) = accept_membership(replica, id, epoch) {
                return Some(Err(failure));
            }
            replica.downstream = None;
            if replica.instance.mode == ModelMode::Down {
                return Some(Err(failure()));
            }
            replica.instance.set_names(ModelSyncNames::parse(&sync_names));
            replica.work.push(OrderInProgress::Promoting { letter, allowed, uuid });
            return None;
        }
        OrderAction::Attach { primary, node, history } => attach(replica, id, epoch, primary, node, &history),
        OrderAction::Barrier { sync_names, allowed, .. } => {
            let refused = barrier(replica, id, letter, &sync_names, allowed).err();
            lease::recompute(state, id);
            return refused.map(Err);
        }
        OrderAction::Open => return Some(open(state, id, epoch)),
        OrderAction::Checkpoint
        | OrderAction::CheckTransactions { .. }
        | OrderAction::CheckHarmless { .. } => {
            replica.fencing.check_epoch(id, epoch).map(|()| OrderReply::Done)
        }
        OrderAction::PrepareSource => replica.fencing.check_leading(id, epoch).map(|()| OrderReply::Done),
        OrderAction::Retire { .. }
        | OrderAction::RetireIfDrained { .. }
        | OrderAction::RetireIfHarmless { .. } => {
            return Some(retire(state, id, epoch));
        }
        OrderAction::Sleep => return Some(sleep(state, id, epoch)),
    };
    Some(outcome)
}

/// Closes the gate and the tunnels of older terms. The promise must be made first.
fn close_older(replica: &mut ModelReplica, epoch: Epoch) -> FenceEffect {
    let effect = replica.fencing.fence(epoch, 0);
    if effect.hold_gate {
        replica.hold();
    }
    if effect.cut {
        replica.cut_upstream();
        replica.downstream = None;
    }
    effect
}

fn fence(replica: &mut ModelReplica, id: ReplicaId, epoch: Epoch) -> Outcome {
    promise(replica, id, epoch)?;
    let effect = close_older(replica, epoch);
    if replica.mutation == Mutation::FencesAgain {
        replica.fencing.validated = None;
        replica.cut_upstream();
        replica.downstream = None;
    }
    let runs = matches!(replica.fencing.run, RunState::Running | RunState::Divergent);
    // Only a running instance reports its position.
    let position = (runs && replica.instance.mode != ModelMode::Down).then(|| replica.instance.position());
    Ok(OrderReply::Fenced(Fenced {
        position,
        role: effect.role,
        lease_left_ms: effect.lease_left.div_ceil(1_000_000),
        note: String::new(),
    }))
}

fn attach(
    replica: &mut ModelReplica,
    id: ReplicaId,
    epoch: Epoch,
    primary: ReplicaId,
    node: NodeId,
    lineage: &[HistoryEntry],
) -> Outcome {
    promise(replica, id, epoch)?;
    if replica.fencing.role == InstanceRole::Primary {
        demote(replica, id, epoch)?;
        return Err(failure());
    }
    close_older(replica, epoch);
    attach_checked(replica, id, Route { node, primary, epoch: epoch.term() }, lineage)?;
    Ok(OrderReply::Done)
}

fn attach_checked(
    replica: &mut ModelReplica,
    id: ReplicaId,
    route: Route,
    lineage: &[HistoryEntry],
) -> Result<(), OrderError> {
    if replica.mutation != Mutation::PromisesByOrder {
        promise(replica, id, route.epoch)?;
    }
    if replica.fencing.needs_check(route.epoch) {
        replica.downstream = None;
        if replica.fencing.leading.is_none() && replica.fencing.check_epoch(id, route.epoch).is_ok() {
            replica.cut_upstream();
        }
        if replica.instance.mode == ModelMode::Down {
            return Err(failure());
        }
        let position = replica.instance.position();
        if relate(lineage, &position) == Relation::Divergent && replica.mutation == Mutation::Rewinds {
            replica.discard(1);
        } else if relate(lineage, &position) == Relation::Divergent {
            replica.fencing.run = RunState::Divergent;
            return Err(OrderError::Divergent {
                replica: id,
                lsn: position.lsn,
                timeline: position.timeline,
            });
        }
    }
    let first = replica.fencing.follow(id, route.epoch)?;
    if replica.file.is_some() {
        replica.file = Some(route.clone());
    }
    replica.downstream = Some(route);
    if first {
        replica.gate = GateReport::Closed;
    }
    Ok(())
}

fn open(state: &mut WritesState, id: ReplicaId, epoch: Epoch) -> Outcome {
    let replica = state.replica(id).ok_or_else(failure)?;
    replica.fencing.check_leading(id, epoch)?;
    replica.gate = GateReport::Open(epoch.term());
    replica.led = Some(epoch.term());
    lease::recompute(state, id);
    Ok(OrderReply::Done)
}

fn barrier(
    replica: &mut ModelReplica,
    id: ReplicaId,
    letter: OrderKey,
    sync_names: &str,
    allowed: BTreeSet<ReplicaId>,
) -> Result<(), OrderError> {
    let epoch = letter.epoch;
    replica.fencing.check_leading(id, epoch)?;
    accept_membership(replica, id, epoch)?;
    replica.admit(epoch.term(), allowed);
    replica.work.push(OrderInProgress::Naming { letter, names: ModelSyncNames::parse(sync_names) });
    Ok(())
}

/// The second step of a barrier: sets the sync names and writes the row. The third waits for its commit.
fn name_and_write(
    replica: &mut ModelReplica,
    letter: OrderKey,
    names: ModelSyncNames,
) -> Result<(), OrderError> {
    if replica.instance.mode == ModelMode::Down {
        return Err(failure());
    }
    replica.instance.set_names(names);
    if !replica.is_primary() || replica.instance.epoch() > letter.epoch {
        return Err(failure());
    }
    write_row(replica, letter.epoch);
    // A lone primary does not wait: its sync names allow no acknowledgement.
    let entries = if replica.instance.names.standbys.is_empty() { 0 } else { replica.instance.log.len() };
    replica.work.push(OrderInProgress::Passing { letter, entries });
    Ok(())
}

fn write_row(replica: &mut ModelReplica, epoch: Epoch) {
    if replica.instance.epoch() < epoch {
        replica.instance.log.push(WalEntry::Row(epoch));
    }
}

/// A graceful stop: connected standbys receive all WAL, including the shutdown checkpoint.
fn retire(state: &mut WritesState, id: ReplicaId, epoch: Epoch) -> Outcome {
    let Some(primary) = state.replica(id) else { return Err(failure()) };
    primary.fencing.check_leading(id, epoch)?;
    if !primary.is_primary() {
        return Err(failure());
    }
    primary.gate = GateReport::Held;
    ship_all(state, id);
    let Some(primary) = state.replica(id) else { return Err(failure()) };
    primary.fencing.retired = true;
    primary.instance.stop();
    primary.fencing.stopped("");
    Ok(OrderReply::Retired { kept: 0, cut: 0 })
}

/// Like [`retire`], for a primary whose offer stands and whose node knows the phase.
fn sleep(state: &mut WritesState, id: ReplicaId, epoch: Epoch) -> Outcome {
    let node = state.replicas.get(&id).ok_or_else(failure)?.node;
    let knows = state.map_at(node).database().is_some_and(Database::is_falling_asleep);
    if !state.replica(id).is_some_and(|primary| std::mem::take(&mut primary.offers_sleep)) || !knows {
        return Err(failure());
    }
    retire(state, id, epoch)?;
    state.replica(id).ok_or_else(failure)?.slept_in = Some(epoch.term());
    Ok(OrderReply::Asleep(Default::default()))
}

/// The reconciler ends. As after a power loss, the next one knows only the files.
fn rest(state: &mut WritesState, id: ReplicaId, database: &Database) {
    if let Some(replica) =
        state.replica(id).filter(|replica| replica.fencing.is_at_rest(database) && replica.work.is_empty())
    {
        power_off(replica);
    }
}

fn demote(replica: &mut ModelReplica, id: ReplicaId, epoch: Epoch) -> Result<(), OrderError> {
    if replica.fencing.demote(id, epoch.term())? {
        replica.gate = GateReport::Closed;
        replica.lease = None;
        replica.cut_upstream();
        replica.instance.stop();
        replica.fencing.stopped("");
    }
    Ok(())
}

/// The standby flushes everything that the primary has, and the acknowledgement reaches the primary's walsender.
pub fn ship(state: &mut WritesState, primary: ReplicaId, standby: ReplicaId) {
    if !state.is_streaming(primary, standby) {
        return;
    }
    let log = state.replicas[&primary].instance.log.clone();
    let flushed = log.len();
    if let Some(s) = state.replica(standby) {
        let have = s.instance.log.len();
        s.instance.log.extend(log.into_iter().skip(have));
        s.grew();
    }
    if let Some(p) = state.replica(primary) {
        let sender = p.instance.senders.entry(standby).or_insert(ModelWalSender { flushed, stale: None });
        sender.flushed = flushed;
    }
}

/// Whether an accepted order can take its next step.
pub fn can_finish(replica: &ModelReplica, work: &OrderInProgress) -> bool {
    match work {
        OrderInProgress::Promoting { .. }
        | OrderInProgress::Leading { .. }
        | OrderInProgress::Naming { .. }
        | OrderInProgress::Lost { .. } => true,
        OrderInProgress::Passing { letter, entries } => {
            !replica.is_primary()
                || replica.instance.released() >= *entries
                || replica.fencing.check_leading(letter.replica, letter.epoch).is_err()
        }
    }
}

/// Times out a barrier that the quorum has not acknowledged.
pub fn expire(state: &mut WritesState, id: ReplicaId) -> Option<OrderKey> {
    let work = &mut state.replica(id)?.work;
    let at = work.iter().position(|w| matches!(w, OrderInProgress::Passing { .. }))?;
    match work.remove(at) {
        OrderInProgress::Passing { letter, .. } => Some(letter),
        _ => None,
    }
}

/// Takes the next step of an accepted order. Returns `None` if it is still in progress.
pub fn finish(state: &mut WritesState, work: OrderInProgress) -> Option<(OrderKey, Outcome)> {
    let record = state.map.database().cloned();
    Some(match work {
        OrderInProgress::Naming { letter, names } => {
            let replica = state.replica(letter.replica)?;
            (letter, Err(name_and_write(replica, letter, names).err()?))
        }
        OrderInProgress::Promoting { letter, allowed, uuid } => {
            let replica = state.replica(letter.replica)?;
            if replica.instance.mode == ModelMode::Down {
                return Some((letter, Err(failure())));
            }
            let was_primary = replica.fencing.role == InstanceRole::Primary;
            replica.instance.promote(letter.replica);
            replica.fencing.became_primary(letter.epoch, was_primary);
            replica.work.push(OrderInProgress::Leading { letter, allowed, uuid, was_primary });
            return None;
        }
        OrderInProgress::Leading { letter, allowed, uuid, was_primary } => {
            let replica = state.replica(letter.replica)?;
            let outcome = lead(replica, letter, allowed, uuid, was_primary);
            lease::recompute(state, letter.replica);
            (letter, outcome)
        }
        OrderInProgress::Passing { letter, entries } => {
            let outcome = pass(state, record.as_ref(), letter, entries);
            (letter, outcome)
        }
        OrderInProgress::Lost { letter } => (letter, Err(failure())),
    })
}

/// The last step of a promotion: writes the epoch row, and only then admits standbys.
fn lead(
    replica: &mut ModelReplica,
    letter: OrderKey,
    allowed: BTreeSet<ReplicaId>,
    uuid: uuid::Uuid,
    was_primary: bool,
) -> Outcome {
    if !replica.is_primary() || replica.instance.epoch() > letter.epoch {
        return Err(failure());
    }
    // A fence may have arrived between the check of the promise and this write.
    write_row(replica, letter.epoch);
    let since = replica.fencing.lead(letter.replica, letter.epoch, was_primary)?;
    replica.admit(letter.epoch.term(), allowed);
    Ok(OrderReply::Promoted(PromoteReply {
        promoted: !was_primary,
        since,
        timeline: replica.instance.timeline(),
        history: replica.instance.history(),
        rows: replica.instance.rows(),
        lsn: replica.instance.end(),
        uuid,
    }))
}

fn pass(state: &mut WritesState, record: Option<&Database>, letter: OrderKey, entries: usize) -> Outcome {
    let Some(replica) = state.replicas.get(&letter.replica) else { return Err(failure()) };
    if !replica.is_primary() || replica.instance.released() < entries {
        return Err(failure());
    }
    replica.fencing.check_leading(letter.replica, letter.epoch)?;
    let lsn = replica.instance.end();
    // The record shows the barrier's configuration only while their epochs match.
    if let Some(record) = record.filter(|d| d.epoch == letter.epoch)
        && !holds_row(state, &record.current, letter.epoch)
    {
        state.broken = Some(property::OPEN_AFTER_BARRIER);
    }
    Ok(OrderReply::Passed { lsn })
}

/// Whether a write quorum holds this term's epoch row (safety:open-after-barrier). A lone primary has no
/// quorum and acknowledges nothing.
pub fn holds_row(state: &WritesState, configuration: &Configuration, epoch: Epoch) -> bool {
    let holds = |id: &ReplicaId| {
        state.replicas.get(id).is_some_and(|r| {
            r.instance.log.iter().any(|e| matches!(e, WalEntry::Row(row) if row.same_term(epoch)))
        })
    };
    let voters = configuration.voters.iter().filter(|v| holds(v)).count();
    holds(&configuration.primary) && (configuration.is_lone() || voters >= configuration.k as usize)
}

/// One pass of the reconciler over a running instance.
pub fn reconcile(state: &mut WritesState, id: ReplicaId, bounds: &WriteBounds) {
    let Some(replica) = state.replicas.get(&id) else { return };
    let map = state.map_at(replica.node).clone();
    let Some(database) = map.database() else { return };
    if !database.replicas.contains_key(&id) {
        return discard(state, id, &map);
    }
    if database.is_asleep() {
        return rest(state, id, database);
    }
    lease::recompute(state, id);
    let duty = state.replicas[&id].fencing.next_task(id, database);
    if let ReplicaTask::Rewind(route) = &duty
        && bounds.rewinds
        && !state.replicas[&id].has_given_up_rewinds
    {
        return rewind(state, id, route, bounds.undoes_rewinds && database.members().contains(&id));
    }
    let Some(replica) = state.replica(id) else { return };
    match duty {
        ReplicaTask::Nothing | ReplicaTask::Rewind(_) => {}
        ReplicaTask::Admit(allowed) => {
            let term = database.epoch.term();
            let known = replica.upstream.as_ref().is_some_and(|a| a.term == term && a.allowed == allowed);
            let leads = replica.is_primary() && replica.fencing.check_leading(id, term).is_ok();
            if leads && !known && accept_membership(replica, id, database.epoch).is_ok() {
                replica.admit(term, allowed);
            }
        }
        // A refusal or divergence shows in the replica's next report.
        ReplicaTask::Demote => {
            let _ = demote(replica, id, database.epoch);
        }
        ReplicaTask::Follow(route) => {
            let _ = attach_checked(replica, id, route, &database.lineage);
        }
    }
}

/// Removes a replica that the map has dropped. A higher id only means that the map is stale.
fn discard(state: &mut WritesState, id: ReplicaId, map: &ModelMap) {
    if id.0 <= map.0.last_id {
        state.replicas.remove(&id);
    }
}

/// The WAL of a rewind's source, if that runs and admits the replica.
fn source_log(state: &WritesState, id: ReplicaId, from: &Route) -> Option<Vec<WalEntry>> {
    let source = state.replicas.get(&from.primary).filter(|p| state.is_on(p))?;
    let admits = source.upstream.as_ref().is_some_and(|a| a.term == from.epoch && a.allowed.contains(&id));
    (source.is_primary() && admits).then(|| source.instance.log.clone())
}

/// pg_rewind: discards WAL that the primary lacks. The real tool also copies some of the primary's WAL; this
/// step copies none, which maximises the time that the replica is below its floor.
fn rewind(state: &mut WritesState, id: ReplicaId, from: &Route, is_reversible: bool) {
    let Some(source) = source_log(state, id, from) else { return };
    let Some(replica) = state.replica(id) else { return };
    if is_reversible {
        let original = replica.instance.log.clone();
        replica.rewind = Some(Box::new(ModelRewind { from: from.clone(), original }));
        replica.instance.stop();
        replica.fencing.run = RunState::Rewinding;
    } else {
        replica.instance.mode = ModelMode::Standby;
        replica.fencing.started();
    }
    let same = replica.instance.log.iter().zip(&source).take_while(|(own, its)| own == its).count();
    replica.discard(same);
}

/// A rewound instance is consistent once it has its source's WAL. After a fence, a power loss or the loss of the
/// source, the former data is put back instead (safety:repair-before-open).
fn finish_or_undo_rewind(state: &mut WritesState, id: ReplicaId, bounds: &WriteBounds) {
    let Some(begun) = state.replica(id).and_then(|replica| replica.rewind.take()) else { return };
    let ModelRewind { from, original } = *begun;
    let source = source_log(state, id, &from).filter(|_| !bounds.fails_rewinds);
    let Some(replica) = state.replica(id) else { return };
    let is_rewinding = replica.fencing.run == RunState::Rewinding;
    match source {
        Some(log) if is_rewinding && replica.fencing.check_epoch(id, from.epoch).is_ok() => {
            replica.instance.log = log;
            replica.instance.mode = ModelMode::Standby;
            replica.fencing.started();
        }
        _ if replica.mutation == Mutation::KeepsNoOriginal => lose(replica),
        _ => {
            replica.instance.log = original;
            // A restarted daemon does not know that the WAL is divergent.
            if is_rewinding {
                replica.fencing.run = RunState::Divergent;
                replica.has_given_up_rewinds =
                    bounds.fails_rewinds && replica.mutation != Mutation::RetriesRewinds;
            }
        }
    }
    replica.grew();
}

/// The reconciler starts a stopped instance: as a standby, unless it wakes as the primary.
pub fn start(state: &mut WritesState, id: ReplicaId, bounds: &WriteBounds) {
    let Some(replica) = state.replicas.get(&id) else { return };
    let map = state.map_at(replica.node).clone();
    let Some(database) = map.database() else { return };
    if !database.replicas.contains_key(&id) {
        return discard(state, id, &map);
    }
    if database.is_asleep() {
        return rest(state, id, database);
    }
    let switching = matches!(database.phase, quorate_model::Phase::Switching { .. });
    let Some(replica) = state.replica(id) else { return };
    if !replica.fencing.may_be_started(database) || replica.fencing.retired && switching {
        return;
    }
    if replica.rewind.is_some() {
        return finish_or_undo_rewind(state, id, bounds);
    }
    replica.fencing.retired = false;
    replica.downstream = None;
    let is_marked = replica.slept_in.take().is_some_and(|term| may_wake_as_primary(id, database, term));
    if is_marked
        || replica.mutation == Mutation::AllWakeAsPrimaries && database.phase == quorate_model::Phase::Waking
    {
        replica.cut_upstream();
        replica.instance =
            ModelInstance::new(ModelMode::Primary, replica.instance.log.clone(), empty_sync_names());
        replica.instance.log.push(WalEntry::Woken(id));
        return replica.fencing.woke_as_primary(database);
    }
    replica.instance.mode = ModelMode::Standby;
    if replica.fencing.run == RunState::Divergent {
        replica.fencing.started_divergent();
    } else {
        replica.fencing.started();
    }
}

/// The postmaster exits; its agent notices at once.
pub fn crash(replica: &mut ModelReplica) {
    replica.instance.stop();
    if replica.fencing.ended("") {
        replica.hold();
    }
}

/// The daemon stops gracefully: it holds the gate, then the instance ships its WAL and exits. The same state
/// survives as after a power loss.
pub fn stop_gracefully(state: &mut WritesState, id: ReplicaId) {
    let Some(primary) = state.replica(id) else { return };
    if primary.fencing.resign() {
        primary.hold();
    }
    ship_all(state, id);
    if let Some(primary) = state.replica(id) {
        power_off(primary);
    }
}

/// Writes the shutdown checkpoint and ships all WAL to connected standbys.
fn ship_all(state: &mut WritesState, id: ReplicaId) {
    if let Some(primary) = state.replica(id) {
        primary.instance.log.push(WalEntry::Shutdown);
    }
    let standbys: Vec<ReplicaId> = state.replicas.keys().copied().filter(|s| *s != id).collect();
    for standby in standbys {
        ship(state, id, standby);
    }
}

/// A flush fails: the disk's content is unknown, and the replica is never used again.
pub fn lose(replica: &mut ModelReplica) {
    crash(replica);
    replica.fencing.run = RunState::Failed(String::new());
}

/// The node loses power. Data and promise survive. Accepted orders are lost, but their senders still wait.
pub fn power_off(replica: &mut ModelReplica) {
    let mut instance = replica.instance.clone();
    instance.stop();
    // A restarted daemon assumes the longest possible grant, which covers any grant still valid.
    let granted_until = replica.fencing.granted_until;
    // The marker file of an unusable replica survives.
    let failed = Some(replica.fencing.run.clone()).filter(|run| matches!(run, RunState::Failed(_)));
    *replica = ModelReplica {
        work: replica.work.iter().map(|work| OrderInProgress::Lost { letter: work.letter() }).collect(),
        led: replica.led,
        floor: replica.floor,
        rewind: replica.rewind.clone(),
        file: replica.file.clone(),
        slept_in: replica.slept_in,
        mutation: replica.mutation,
        ..ModelReplica::new(replica.node, replica.fencing.promise(), instance)
    };
    replica.fencing.granted_until = granted_until;
    replica.fencing.run = failed.unwrap_or(RunState::Absent);
}

/// A learner that the map has placed is copied from the primary, through the tunnel, and follows it.
pub fn build(state: &mut WritesState, id: ReplicaId) {
    let Some(record) = state.map.database().cloned() else { return };
    let (Some(node), Some(route)) = (record.node_of(id), route(&record)) else { return };
    if record.members().contains(&id) || state.off.contains(&node) {
        return;
    }
    let Some(primary) = state.replicas.get(&route.primary).filter(|p| state.is_on(p)) else { return };
    let admitted =
        primary.upstream.as_ref().is_some_and(|a| a.term == route.epoch && a.allowed.contains(&id));
    if !primary.is_primary() || !admitted {
        return;
    }
    let copy = ModelInstance::new(ModelMode::Standby, primary.instance.log.clone(), empty_sync_names());
    let mutation = primary.mutation;
    let promise = if mutation == Mutation::PromisesByOrder { Epoch::default() } else { route.epoch };
    let mut replica = ModelReplica { mutation, ..ModelReplica::new(node, promise, copy) };
    replica.fencing.started();
    replica.fencing.validated = Some(route.epoch);
    state.replicas.insert(id, Arc::new(replica));
}

/// Whether an order can be delivered now. An order to an absent replica can, and fails.
pub fn is_deliverable(state: &WritesState, letter: &OrderKey) -> bool {
    let Some(replica) = state.replicas.get(&letter.replica).filter(|r| state.is_on(r)) else { return true };
    let changing = replica
        .work
        .iter()
        .any(|w| !matches!(w, OrderInProgress::Passing { .. } | OrderInProgress::Lost { .. }));
    // Changes of an instance are serialised; a fence does not wait for them.
    !(changing && matches!(letter.kind, OrderKind::Promote | OrderKind::Barrier | OrderKind::Retire))
}
